//! Builds the manifest of a deployment from a file and from flags.
//!
//! A file replaces the agent's manifest. Flags without a file become a patch, which changes only the fields
//! that they specify.

use std::path::{Path, PathBuf};

use bowline_agents::{Capability, Manifest};
use bowline_files::{StructuredDocument, parse_environment};
use bowline_terminal::exit::CommandError;
use clap::Args;
use serde_json::{Value, json};

use crate::verify::read_document;

// The options for an agent's manifest.
#[derive(Debug, Args)]
pub(super) struct ManifestArgs {
    /// The whole manifest, as JSON, YAML or TOML; ${NAME} in a tool's secrets is read from the environment
    #[arg(long, value_name = "FILE")]
    manifest: Option<PathBuf>,
    /// The agent's capabilities, comma-separated; used to route messages by capability
    #[arg(long, short, alias = "capability", value_name = "NAME", value_delimiter = ',')]
    capabilities: Vec<Capability>,
    /// The number of instances
    #[arg(long, short, alias = "instances", value_name = "COUNT")]
    replicas: Option<u32>,
    /// The memory limit, such as memory=16Mi
    #[arg(long, value_name = "LIMITS", value_parser = parse_limits)]
    resource_limits: Option<u64>,
    /// A file with NAME=VALUE lines for the module; `export`, quotes and comments are removed, and nothing is expanded
    #[arg(long, value_name = "FILE")]
    env_from: Option<PathBuf>,
}

/// Parses a limit such as `memory=16Mi` into MiB. The units `MiB` and `MB` mean the same.
fn parse_limits(limits: &str) -> Result<u64, String> {
    let mib = limits.strip_prefix("memory=").and_then(|amount| {
        let digits = ["MiB", "Mi", "MB"].iter().find_map(|unit| amount.strip_suffix(*unit))?;
        digits.parse().ok()
    });
    mib.ok_or_else(|| {
        "expected memory=COUNTMi; set other limits in the manifest's `resources` section".to_owned()
    })
}

impl ManifestArgs {
    /// Returns a patch with the fields of `manifest` that the flags set, or `None` if a file replaces the
    /// whole manifest.
    pub(super) fn patch(&self, manifest: &Manifest) -> Option<Value> {
        let members = [
            (!self.capabilities.is_empty()).then(|| ("capabilities", json!(manifest.capabilities))),
            self.replicas.map(|instances| ("scaling", json!({ "instances": instances }))),
            self.resource_limits.map(|mib| ("resources", json!({ "memory_mib": mib }))),
            self.env_from.is_some().then(|| ("environment", json!(manifest.environment))),
        ];
        self.manifest.is_none().then(|| members.into_iter().flatten().collect())
    }

    /// Builds and validates the manifest. Returns `None` if no manifest option was given.
    pub(super) fn read(&self) -> Result<Option<Manifest>, CommandError> {
        let has_flags = self.replicas.is_some() || self.resource_limits.is_some() || self.env_from.is_some();
        if self.manifest.is_none() && self.capabilities.is_empty() && !has_flags {
            return Ok(None);
        }
        let mut manifest = self.manifest.as_deref().map(read_manifest).transpose()?.unwrap_or_default();
        expand_secrets(&mut manifest)?;
        manifest.capabilities.extend(self.capabilities.iter().cloned());
        manifest.scaling.instances = self.replicas.unwrap_or(manifest.scaling.instances);
        manifest.resources.memory_mib = self.resource_limits.unwrap_or(manifest.resources.memory_mib);
        if let Some(file) = &self.env_from {
            manifest.environment.extend(read_environment(file)?);
        }
        let problems: Vec<String> = manifest.problems().iter().map(ToString::to_string).collect();
        match problems.is_empty() {
            true => Ok(Some(manifest)),
            false => Err(CommandError::usage(format!("invalid manifest: {}", problems.join("; ")))
                .with_hint("correct the listed fields")),
        }
    }
}

pub(super) fn unreadable_file_error(file: &Path, problem: &dyn std::fmt::Display) -> CommandError {
    CommandError::usage(format!("cannot use {}: {problem}", file.display()))
}

pub(in crate::agents) fn read_manifest(file: &Path) -> Result<Manifest, CommandError> {
    Ok(StructuredDocument::read(file)?.with_legacy_scalars().parse::<Option<Manifest>>()?.unwrap_or_default())
}

fn expand_secrets(manifest: &mut Manifest) -> Result<(), CommandError> {
    for (name, tool) in &mut manifest.tools {
        for secret in tool.headers.values_mut().chain(tool.query.values_mut()).chain(&mut tool.auth_token) {
            *secret = bowline_node::expand_variables(secret, &format!("tools.{name}"))
                .map_err(|error| CommandError::usage(error.to_string()))?;
        }
    }
    Ok(())
}

/// The variables of a file with `NAME=VALUE` lines.
fn read_environment(file: &Path) -> Result<Vec<(String, String)>, CommandError> {
    parse_environment(&read_document(file)?).map_err(|problem| unreadable_file_error(file, &problem))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manifest_merges_file_and_flags_and_is_validated() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, content).unwrap();
            path
        };
        let args = |manifest: Option<PathBuf>, replicas| ManifestArgs {
            manifest,
            capabilities: vec!["translate:v2".parse().unwrap()],
            replicas,
            resource_limits: Some(16),
            env_from: Some(file("env", "# of the service\nMODE=fast\n")),
        };
        for name in ["agent.json", "agent.toml"] {
            let content = if name.ends_with("json") { r#"{"audit":true}"# } else { "audit = true" };
            let manifest = args(Some(file(name, content)), Some(3)).read().unwrap().unwrap();
            assert!(manifest.audit && manifest.environment["MODE"] == "fast", "{name}");
            assert_eq!((manifest.scaling.instances, manifest.resources.memory_mib), (3, 16));
        }
        let refused = args(None, Some(0)).read().unwrap_err().cause;
        assert!(refused.contains("scaling.instances"), "{refused}");
        let odd = args(Some(file("odd.toml", "audits = true")), None).read().unwrap_err().cause;
        assert!(odd.contains("odd.toml") && odd.contains("audits"), "{odd}");
        assert_eq!((parse_limits("memory=100Mi"), parse_limits("cpu=1000m").is_err()), (Ok(100), true));
    }
}
