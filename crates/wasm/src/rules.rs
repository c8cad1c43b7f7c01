//! The versions of the execution rules, in one table.
//!
//! A block header names its version, and old blocks are replayed under theirs, so a released row never
//! changes. Any change to an outcome, an error code or a gas amount needs a new row. Every version must run
//! the modules that earlier versions deployed, so a new restriction may apply only to deployment.

use crate::schedule::GasSchedule;

/// Everything that a rules version selects.
#[derive(Debug)]
#[non_exhaustive]
pub struct ExecutionRules {
    /// The version number and the gas prices.
    pub schedule: &'static GasSchedule,
    /// Whether the audit accepts floating point. Metering makes every computed NaN canonical.
    pub floats: bool,
    /// Whether the host ABI includes AssemblyScript's `env.abort`.
    pub env_abort: bool,
    /// The size of the smallest module that can be deployed.
    pub module_bytes_min: usize,
    /// Whether a deployment fails unless the module passes [`audit_new_module`](crate::audit_new_module).
    pub limits_compilation: bool,
    /// How the transaction signatures in a block are verified.
    pub signatures: SignatureVerificationAlgorithm,
}

/// A signature verification algorithm.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SignatureVerificationAlgorithm {
    /// Ed25519 with the cofactored equation, whose result does not depend on batching.
    Ed25519Cofactored,
}

impl ExecutionRules {
    /// All versions that this build knows, oldest first.
    pub const ALL: &'static [Self] = &[
        Self {
            schedule: &GasSchedule::V1,
            floats: false,
            env_abort: false,
            module_bytes_min: 1_024,
            limits_compilation: false,
            signatures: SignatureVerificationAlgorithm::Ed25519Cofactored,
        },
        Self {
            schedule: &GasSchedule::V2,
            floats: true,
            env_abort: true,
            module_bytes_min: 0,
            limits_compilation: true,
            signatures: SignatureVerificationAlgorithm::Ed25519Cofactored,
        },
    ];

    /// The rules with this version, if this build knows them.
    pub fn for_version(version: u32) -> Option<&'static Self> {
        Self::ALL.iter().find(|rules| rules.schedule.version == version)
    }
}
