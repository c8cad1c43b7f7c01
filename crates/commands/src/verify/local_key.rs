//! Pins the key of this machine's own node when the user has pinned none, and that key signed the file.

use std::io;
use std::path::{Path, PathBuf};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandError;
use bowline_verify::{Error, ErrorCode, PinKind, Policy, Report};
use bowline_ves::AgentPublicKey;
use tempfile::NamedTempFile;

/// The sequencer's public keys from the local data folder. Empty if the user has supplied a trusted sequencer key.
pub(crate) struct LocalSequencerKeys {
    keys: Vec<AgentPublicKey>,
    data: PathBuf,
}

/// A file that can be read twice.
pub(crate) struct RereadableInput {
    pub(crate) path: PathBuf,
    _copy: Option<NamedTempFile>,
}

impl LocalSequencerKeys {
    pub(crate) fn find(context: &CommandContext, policy: &Policy) -> Self {
        let data = context.data_folder().to_owned();
        let keys = if policy.sequencer_keys.is_empty() {
            bowline_node::local_sequencer_keys(&data)
        } else {
            Vec::new()
        };
        Self { keys, data }
    }

    /// Copies standard input to a file if [`Self::verify`] may read it twice.
    pub(crate) fn input(&self, path: &Path) -> Result<RereadableInput, CommandError> {
        if self.keys.is_empty() || !super::is_stdin(path) && path.is_file() {
            return Ok(RereadableInput { path: path.to_owned(), _copy: None });
        }
        let copy = || -> io::Result<NamedTempFile> {
            let mut copy = NamedTempFile::new()?;
            io::copy(&mut super::open_input(path)?.1, &mut copy)?;
            Ok(copy)
        };
        let copy = copy()
            .map_err(|error| CommandError::usage(format!("cannot read {}: {error}", path.display())))?;
        Ok(RereadableInput { path: copy.path().to_owned(), _copy: Some(copy) })
    }

    /// Runs `check` with the local keys pinned, and leaves them in `policy` if they signed the file. Otherwise the
    /// result is that of the user's own policy, so a stranger's file is neither more nor less valid here.
    pub(crate) fn verify<T>(
        &self,
        policy: &mut Policy,
        mut check: impl FnMut(&Policy) -> Result<(T, Report), Error>,
    ) -> Result<(T, Report), Error> {
        if self.keys.is_empty() {
            return check(policy);
        }
        let mut with_local_keys = policy.clone();
        with_local_keys.sequencer_keys.clone_from(&self.keys);
        let (verified, mut report) = match check(&with_local_keys) {
            Err(error) if error.code != ErrorCode::PolicyViolated => return check(policy),
            result => result?,
        };
        report.pins.retain(|pin| pin.kind != PinKind::SequencerKey || pin.matched);
        for pin in report.pins.iter_mut().filter(|pin| pin.kind == PinKind::SequencerKey) {
            let data = self.data.display();
            pin.text +=
                &format!(" It is the key of your own node, in {data}; others pass it with --sequencer-key.");
        }
        *policy = with_local_keys;
        Ok((verified, report))
    }
}
