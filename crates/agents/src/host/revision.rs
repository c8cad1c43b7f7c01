//! Versions of an agent: the one that runs, and the earlier ones to which an operator can go back.
//!
//! The disk has the code of each; the compiled module is in memory only while an instance needs it. This file refuses
//! to decide which version runs.

use std::iter;
use std::sync::Arc;

use super::Host;
use super::agent::Agent;
use super::error::HostError;
use super::lifecycle::disk_answer;
use crate::model::Manifest;
use crate::sandbox::AgentModule;
use crate::store::{AgentRecord, Change, VersionRecord};

/// Versions that are kept.
const VERSIONS_MAX: usize = 3;

/// A version that can run.
#[derive(Debug, Clone)]
pub(crate) struct Revision {
    pub(crate) version: u32,
    pub(crate) module: AgentModule,
    pub(crate) manifest: Arc<Manifest>,
}

/// The version that runs.
#[derive(Debug, Clone)]
pub(super) struct Current {
    pub(super) version: u32,
    pub(super) manifest: Arc<Manifest>,
    /// None until an instance needs it.
    pub(super) module: Option<AgentModule>,
}

impl From<Revision> for Current {
    fn from(revision: Revision) -> Self {
        let Revision { version, module, manifest } = revision;
        Self { version, manifest, module: Some(module) }
    }
}

impl Agent {
    /// A kept version. It reads the disk and may compile, so it blocks its thread.
    ///
    /// # Errors
    /// The version is not kept, or its code can't be read or compiled.
    pub(crate) fn revision(&self, host: &Host, version: u32) -> Result<Revision, HostError> {
        let current = self.current().clone();
        if let Current { version: found, manifest, module: Some(module) } = current
            && found == version
        {
            return Ok(Revision { version, module, manifest });
        }
        let kept = self.record_mut().versions.iter().find(|kept| kept.version == version).cloned();
        let kept = kept.ok_or_else(|| HostError::Failed(format!("version {version} is not retained")))?;
        let module = host.sandbox().module(&host.store().code(&kept.code_hash)?)?;
        Ok(Revision { version, module, manifest: Arc::new(kept.manifest) })
    }

    /// The version that runs, with its module.
    pub(super) fn running(&self, host: &Host) -> Result<Revision, HostError> {
        let version = self.current().version;
        let revision = self.revision(host, version)?;
        self.current().module = Some(revision.module.clone());
        Ok(revision)
    }

    /// Keeps a further version, in one write with `also`. It does not run before it is installed.
    ///
    /// # Errors
    /// The store's; the version is not kept then.
    pub(crate) async fn add_version(
        &self,
        host: &Host,
        version: VersionRecord,
        also: Vec<Change>,
    ) -> Result<(), HostError> {
        host.check_disk()?;
        let (then, written) = disk_answer();
        host.write_record(self, also, |record| keep(record, version), then);
        written.await
    }
}

/// Adds a version. If there are too many then, rejected ones leave first, and after them the oldest one that does not
/// run.
fn keep(record: &mut AgentRecord, version: VersionRecord) {
    let AgentRecord { versions, current, .. } = record;
    let ends = [version.version, *current];
    versions.retain(|kept| kept.version != version.version);
    versions.push(version);
    versions.sort_by_key(|kept| kept.version);
    let ways_back = ends.map(|end| way_back(versions, end)).concat();
    while versions.len() > VERSIONS_MAX {
        let rejected = versions.iter().position(|kept| !ways_back.contains(&kept.version));
        let oldest = || versions.iter().position(|kept| !ends.contains(&kept.version));
        let Some(leaving) = rejected.or_else(oldest) else { break };
        versions.remove(leaving);
    }
}

/// A version, and those to which one rollback after the other leads from it.
fn way_back(versions: &[VersionRecord], version: u32) -> Vec<u32> {
    let former = |version: &u32| {
        let kept = versions.iter().find(|kept| kept.version == *version)?;
        kept.former.filter(|former| former < version)
    };
    iter::successors(Some(version), former).collect()
}

#[cfg(test)]
mod tests {
    use bowline_types::{TenantId, Timestamp};
    use bowline_ves::Hash;

    use super::*;
    use crate::host::agent::tests::record;

    #[test]
    fn versions_that_fail_push_out_neither_the_one_that_runs_nor_the_one_before_it() {
        let at = Timestamp::from_micros(0);
        let mut record = AgentRecord { current: 2, ..record("echo", TenantId::NIL, 1) };
        for version in [1, 2, 3, 4, 5, 5] {
            let version = VersionRecord {
                version,
                code_hash: Hash::ZERO,
                code_bytes: 0,
                manifest: Manifest::default(),
                deployed_at: at,
                deployed_by: String::new(),
                signer: None,
                former: (version > 1).then(|| version.min(3) - 1),
            };
            keep(&mut record, version);
        }
        let kept: Vec<u32> = record.versions.iter().map(|kept| kept.version).collect();
        assert_eq!(kept, [1, 2, 5]);
    }
}
