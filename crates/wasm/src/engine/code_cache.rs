//! The disk cache of compiled code, for hosts that configure their own Wasmtime engine.
//!
//! It has the format, checksum and eviction of [`crate::MeteredWasmEngine`]'s cache. A damaged or incompatible file is
//! removed and counts as a miss. Nothing here audits or meters code.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;

use bowline_ves::Hash;
use tracing::warn;
use wasmtime::component::Component;

use super::EngineError;
use super::disk::ModuleDiskCache;

/// The compiler's output.
pub enum CompiledCode {
    /// A core module.
    Module(wasmtime::Module),
    /// A component.
    Component(Component),
}

/// A folder of compiled code, which only this node may write to.
pub struct CodeCache {
    engine: wasmtime::Engine,
    disk: ModuleDiskCache,
}

impl CodeCache {
    /// Opens or creates the folder.
    pub fn open(engine: &wasmtime::Engine, folder: PathBuf, bytes_max: u64) -> Result<Self, EngineError> {
        let mut compiler = DefaultHasher::new();
        engine.precompile_compatibility_hash().hash(&mut compiler);
        let disk = ModuleDiskCache::open(folder.clone(), format!("{:016x}", compiler.finish()), bytes_max)
            .map_err(|problem| EngineError::Cache { folder, problem })?;
        Ok(Self { engine: engine.clone(), disk })
    }

    /// Loads the code that was stored under this hash.
    pub fn load(&self, code_hash: &Hash, is_component: bool) -> Option<CompiledCode> {
        let artifact = self.disk.load(code_hash)?;
        let loaded = if is_component {
            artifact.load_component(&self.engine).map(CompiledCode::Component)
        } else {
            artifact.load(&self.engine).map(CompiledCode::Module)
        };
        if let Err(error) = &loaded {
            warn!(%code_hash, %error, "removing incompatible compiled code from the cache");
            self.disk.invalidate(code_hash);
        }
        loaded.ok()
    }

    /// Stores code. A failure is logged, and costs only another compilation.
    pub fn store(&self, code_hash: &Hash, code: &CompiledCode) {
        let serialized = match code {
            CompiledCode::Module(module) => module.serialize(),
            CompiledCode::Component(component) => component.serialize(),
        };
        match serialized {
            Ok(bytes) => self.disk.store(code_hash, &bytes),
            Err(error) => warn!(%code_hash, %error, "cannot cache compiled code"),
        }
    }

    /// Whether a file exists for this hash. Does not read it.
    pub fn contains(&self, code_hash: &Hash) -> bool {
        self.disk.contains(code_hash)
    }

    /// The number of files, and their total size in bytes.
    pub fn usage(&self) -> (u64, u64) {
        self.disk.usage()
    }
}
