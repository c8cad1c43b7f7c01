//! A schema outside the registry, with the same limits on its cost.

use crate::Fault;
use crate::document::Document;

/// A compiled JSON Schema. Compiling and validating can block for a moment.
#[derive(Debug)]
pub struct InputSchema(Document);

impl InputSchema {
    /// Compiles a new schema.
    ///
    /// # Errors
    /// It is invalid or too costly.
    pub fn compile(text: &str) -> Result<Self, String> {
        Document::compile(text).map(|(document, _)| Self(document))
    }

    /// Compiles a schema that was accepted earlier.
    ///
    /// # Errors
    /// It is damaged.
    pub fn compile_stored(text: &str) -> Result<Self, String> {
        Document::compile_stored(text).map(Self)
    }

    /// The first violation in a JSON text.
    pub fn fault(&self, json: &str) -> Option<Fault> {
        self.0.faults(json, 1).pop()
    }

    /// Its approximate size in memory.
    pub fn bytes(&self) -> usize {
        self.0.bytes
    }
}
