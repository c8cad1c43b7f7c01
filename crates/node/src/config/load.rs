//! Builds the configuration from a file and the environment, and reports precisely what is invalid.
//!
//! Every value is checked against the shape of the defaults. A misspelled key, a number in place of a string
//! and `"false"` for a boolean are all detected here, and reported with the setting's path.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use bowline_files::{NonVariableBracePolicy, StructuredDocument, expand_variables};
use serde_json::{Map, Value};

use super::environment::{
    ENVIRONMENT, ProcessEnvironment, environment, is_applicable_variable, normalize_value, variable_warnings,
};
use super::{Config, LogFormatSetting, removed};
use crate::optional::unsupported_setting_error;

/// The minimum Jaro-Winkler similarity for suggesting a key.
const SIMILARITY_MIN: f64 = 0.7;

/// The configuration can't be used.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file can't be read.
    #[error("can't read {path}: {cause}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        cause: std::io::Error,
    },
    /// The file is not valid YAML, TOML or JSON.
    #[error("{path}: {problem}")]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The problem, with its position.
        problem: String,
    },
    /// An unknown key.
    #[error("unknown setting `{path}`{}", .near.as_ref().map(|near| format!("; did you mean `{near}`?")).unwrap_or_default())]
    Unknown {
        /// The key's path.
        path: String,
        /// The most similar known key.
        near: Option<String>,
    },
    /// A setting of a subsystem that this binary was built without.
    #[error("setting `{path}`{from}: {refusal}")]
    NotBuilt {
        /// The setting's path.
        path: String,
        /// Where it comes from, if not from the file.
        from: String,
        /// A message that names the subsystem and says how to get it.
        refusal: String,
    },
    /// An invalid value.
    #[error("setting `{path}`{from}: {problem}")]
    Value {
        /// The setting's path.
        path: String,
        /// Where it comes from, if not from the file.
        from: String,
        /// The problem.
        problem: String,
    },
    /// The named variable is not valid UTF-8. Treating it as unset could turn off an allowlist or select a
    /// different store.
    #[error("{0} is not UTF-8: check for a stray pasted character, such as a no-break space")]
    Garbled(String),
    /// Several errors, reported together.
    #[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))]
    Several(Vec<Self>),
    /// Values that conflict with each other.
    #[error("{}", .0.join("; "))]
    Problems(Vec<String>),
}

impl ConfigError {
    /// The problems of a legacy settings file, each with the file's name and the line of its setting.
    #[cfg(any(feature = "agents", feature = "chain"))]
    pub(super) fn in_file(file: Option<&Path>, problems: Vec<String>) -> Self {
        let place = file.map(|file| format!("{}: ", file.display())).unwrap_or_default();
        Self::Problems(
            problems.into_iter().map(|problem| add_line_number(file, format!("{place}{problem}"))).collect(),
        )
    }

    /// The message, with the line of each invalid setting that is in `file`.
    pub fn message_with_lines(&self, file: Option<&Path>) -> String {
        match self {
            Self::Several(faults) => {
                faults.iter().map(|fault| fault.message_with_lines(file)).collect::<Vec<_>>().join("; ")
            }
            Self::Unknown { .. } => add_line_number(file, self.to_string()),
            Self::Value { from, .. } if from.is_empty() => add_line_number(file, self.to_string()),
            _ => self.to_string(),
        }
    }
}

/// Adds the line number of the setting that a message names. This works only for regular files, because a
/// pipe cannot be read again.
fn add_line_number(file: Option<&Path>, message: String) -> String {
    match file.filter(|file| file.is_file()).map(StructuredDocument::read) {
        Some(Ok(document)) => document.with_location(&message),
        _ => message,
    }
}

/// Where variables come from.
pub(super) trait VariableSource {
    /// A variable's value, or `None` if it is unset or not valid UTF-8.
    fn get(&self, name: &str) -> Option<String>;

    /// Whether a variable is set to bytes that are not UTF-8.
    fn is_invalid_utf8(&self, _name: &str) -> bool {
        false
    }
}

/// Wraps a source, and normalizes its values with [`normalize_value`].
struct NormalizedVariables<'s>(&'s dyn VariableSource);

impl VariableSource for NormalizedVariables<'_> {
    fn get(&self, name: &str) -> Option<String> {
        normalize_value(name, &self.0.get(name)?).map(str::to_owned)
    }
}

impl Config {
    /// Loads the settings. The file overrides the defaults, and the environment overrides the file.
    ///
    /// # Errors
    /// See [`ConfigError`].
    pub fn load(file: Option<&Path>) -> Result<Self, ConfigError> {
        Self::load_from(file, &ProcessEnvironment)
    }

    /// The log format according to the environment alone, for reporting a configuration that cannot be
    /// loaded.
    pub fn log_style() -> LogFormatSetting {
        match NormalizedVariables(&ProcessEnvironment).get("LOG_FORMAT").as_deref() {
            Some("json") => LogFormatSetting::Json,
            _ => LogFormatSetting::Text,
        }
    }

    /// Warnings about the variables of this process, for the log, without values.
    pub fn environment_warnings() -> Vec<String> {
        variable_warnings(&ProcessEnvironment)
            .into_iter()
            .chain(super::aws::profile_warning(&ProcessEnvironment))
            .collect()
    }

    /// Loads the usable settings from a file and the environment, and lists all problems with the rest.
    /// `complete` applies overrides that take precedence over the environment, such as flags.
    pub fn check(file: Option<&Path>, complete: impl FnOnce(&mut Self)) -> (Self, Vec<String>) {
        let (mut usable, faults) = Self::load_collecting_errors(file, &ProcessEnvironment);
        complete(&mut usable);
        let faults = faults.into_iter().flat_map(|fault| match fault {
            ConfigError::Problems(problems) => problems,
            fault => vec![fault.message_with_lines(file)],
        });
        let faults = faults.chain(usable.problems()).collect();
        (usable, faults)
    }

    pub(super) fn load_from(file: Option<&Path>, source: &dyn VariableSource) -> Result<Self, ConfigError> {
        let (config, mut faults) = Self::load_collecting_errors(file, source);
        match (faults.pop(), faults.is_empty()) {
            (None, _) => Ok(config),
            (Some(fault), true) => Err(fault),
            (Some(last), false) => {
                faults.push(last);
                Err(ConfigError::Several(faults))
            }
        }
    }

    /// Loads the settings, skipping the unusable ones, and returns an error for each of those.
    fn load_collecting_errors(file: Option<&Path>, source: &dyn VariableSource) -> (Self, Vec<ConfigError>) {
        let garbled =
            environment().into_iter().map(|(name, _)| name).filter(|name| source.is_invalid_utf8(name));
        let mut faults: Vec<_> =
            garbled.collect::<BTreeSet<_>>().into_iter().map(ConfigError::Garbled).collect();
        let source = &NormalizedVariables(source);
        let defaults = serde_json::to_value(Self::default()).unwrap_or_default();
        let mut tree = match file.map(parse).transpose() {
            Ok(tree) => tree.unwrap_or_else(|| Value::Object(Map::new())),
            Err(fault) => {
                faults.push(fault);
                Value::Object(Map::new())
            }
        };
        removed::report(&mut tree, &mut faults);
        validate_against_defaults(&mut tree, &defaults, "", source, &mut faults);
        for variable in ENVIRONMENT {
            let given = source.get(variable.name).filter(|text| is_applicable_variable(variable.name, text));
            let Some(text) = given else { continue };
            let from = format!(" (from {})", variable.name);
            if let Some(refusal) = unsupported_setting_error(variable.path) {
                faults.push(ConfigError::NotBuilt { path: variable.path.to_owned(), from, refusal });
                continue;
            }
            match coerce(text, lookup(&defaults, variable.path), variable.path, &from) {
                Ok(value) => {
                    let value =
                        value.as_u64().map_or(value, |n| n.saturating_mul(variable.multiplier).into());
                    set(&mut tree, variable.path, value);
                }
                Err(fault) => faults.push(fault),
            }
        }
        let config = deserialize_valid_settings(tree, &mut faults);
        match config.clone().with_chains(source) {
            Ok(config) => (config, faults),
            Err(fault) => {
                faults.push(fault);
                (config, faults)
            }
        }
    }

    /// Adds the chains that environment variables configure.
    #[cfg(feature = "triggers")]
    fn with_chains(mut self, source: &dyn VariableSource) -> Result<Self, ConfigError> {
        self.indexer.add_environment(&|name| source.get(name)).map_err(ConfigError::Problems)?;
        Ok(self)
    }

    #[cfg(not(feature = "triggers"))]
    fn with_chains(self, _: &dyn VariableSource) -> Result<Self, ConfigError> {
        Ok(self)
    }
}

pub(super) fn parse(path: &Path) -> Result<Value, ConfigError> {
    let text =
        bowline_files::read_text(path).map_err(|cause| ConfigError::Read { path: path.to_owned(), cause })?;
    let syntax = |problem: String| ConfigError::Syntax { path: path.to_owned(), problem };
    let tree = StructuredDocument::new(path, text)
        .with_legacy_scalars()
        .value()
        .map_err(|error| syntax(error.problem))?;
    match tree {
        Value::Object(_) => Ok(tree),
        Value::Null => Ok(Value::Object(Map::new())),
        _ => Err(syntax("the file is not a table of settings".to_owned())),
    }
}

/// The tables of a legacy settings file, with variables expanded.
#[cfg(any(feature = "agents", feature = "casper", feature = "chain"))]
pub(super) fn parse_expanded(path: &Path, source: &dyn VariableSource) -> Result<Value, ConfigError> {
    let mut tables = parse(path)?;
    expand_recursively(&mut tables, "", source)?;
    Ok(tables)
}

/// Deserializes a tree. Each invalid value is removed and recorded in `faults`.
fn deserialize_valid_settings(mut tree: Value, faults: &mut Vec<ConfigError>) -> Config {
    loop {
        let error = match serde_path_to_error::deserialize(tree.clone()) {
            Ok(config) => return config,
            Err(error) => error,
        };
        let path = error.path().to_string();
        let is_out = remove_setting(&mut tree, &path);
        faults.push(ConfigError::Value {
            path,
            from: String::new(),
            problem: bowline_types::describe_mismatch(&error.inner().to_string()),
        });
        if !is_out {
            return Config::default();
        }
    }
}

/// Removes the setting at `path`, or the whole list if the path points into one. Returns whether anything was
/// removed.
fn remove_setting(tree: &mut Value, path: &str) -> bool {
    let path = path.split('[').next().unwrap_or_default();
    let (parent, key) = path.rsplit_once('.').unwrap_or(("", path));
    let parent = match parent {
        "" => Some(tree),
        parent => parent.split('.').try_fold(tree, |value, key| value.get_mut(key)),
    };
    parent.and_then(Value::as_object_mut).is_some_and(|map| map.remove(key).is_some())
}

/// Checks the keys of `tree` against those of `defaults`, and expands variables in its values. Unusable
/// entries are removed and recorded in `faults`. Returns whether `tree` itself is usable.
fn validate_against_defaults(
    tree: &mut Value,
    defaults: &Value,
    path: &str,
    source: &dyn VariableSource,
    faults: &mut Vec<ConfigError>,
) -> bool {
    let before = faults.len();
    if let (Value::Object(map), Value::Object(known)) = (&mut *tree, defaults) {
        map.retain(|key, value| {
            let path = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
            if let Some(default) = known.get(key) {
                // A section whose lines are all commented out keeps its defaults.
                let is_empty_section = value.is_null() && default.is_object();
                return !is_empty_section && validate_against_defaults(value, default, &path, source, faults);
            }
            faults.push(match unsupported_setting_error(&path) {
                Some(refusal) => ConfigError::NotBuilt { path, from: String::new(), refusal },
                None if let Some((section, rest)) = key.split_once('.')
                    && known.contains_key(section) =>
                {
                    let problem =
                        format!("settings in a file must be nested: write `{section}: {{{rest}: …}}`");
                    ConfigError::Value { path, from: String::new(), problem }
                }
                None => ConfigError::Unknown { near: most_similar_key(key, known, &path), path },
            });
            false
        });
        return true;
    }
    if let Value::Array(list) = &mut *tree {
        for (index, value) in list.iter_mut().enumerate() {
            faults.extend(expand_recursively(value, &format!("{path}[{index}]"), source).err());
        }
    } else if let Value::String(text) = &mut *tree {
        // YAML block scalars end with a line break, which is never part of a setting.
        text.truncate(text.trim_end_matches(['\r', '\n']).len());
        if text.contains("${") {
            match expand(text, path, source).and_then(|text| coerce(text, defaults, path, "")) {
                Ok(value) => *tree = value,
                Err(fault) => faults.push(fault),
            }
        }
    }
    faults.len() == before
}

/// Expands variables recursively, as within a list. The keys are checked later, during deserialization.
pub(super) fn expand_recursively(
    value: &mut Value,
    path: &str,
    source: &dyn VariableSource,
) -> Result<(), ConfigError> {
    match value {
        Value::String(text) if text.contains("${") => *text = expand(text, path, source)?,
        Value::Object(map) => {
            for (key, value) in map.iter_mut() {
                expand_recursively(value, &format!("{path}.{key}"), source)?;
            }
        }
        Value::Array(list) => {
            for (index, value) in list.iter_mut().enumerate() {
                expand_recursively(value, &format!("{path}[{index}]"), source)?;
            }
        }
        _ => {}
    }
    Ok(())
}

fn most_similar_key(key: &str, known: &Map<String, Value>, path: &str) -> Option<String> {
    let scored = known.keys().map(|candidate| (strsim::jaro_winkler(key, candidate), candidate));
    let best = scored.max_by(|a, b| a.0.total_cmp(&b.0)).filter(|(score, _)| *score >= SIMILARITY_MIN)?.1;
    let parent = path.strip_suffix(key).unwrap_or_default();
    Some(format!("{parent}{best}"))
}

/// Expands `${NAME}` and `${NAME:-default}` in a value.
fn expand(text: &str, path: &str, source: &dyn VariableSource) -> Result<String, ConfigError> {
    let mut value_of = |name: &str| source.get(name).inspect(|value| super::shown::remember_variable(value));
    expand_variables(text, NonVariableBracePolicy::Reject, &mut value_of).map_err(|error| {
        ConfigError::Value { path: path.to_owned(), from: String::new(), problem: error.to_string() }
    })
}

/// Converts text to the type of the setting's default. Booleans must be exactly `true` or `false`.
fn coerce(text: String, default: &Value, path: &str, from: &str) -> Result<Value, ConfigError> {
    let value_error =
        |problem: String| ConfigError::Value { path: path.to_owned(), from: from.to_owned(), problem };
    match default {
        Value::Bool(_) => match text.as_str() {
            "true" => Ok(Value::Bool(true)),
            "false" => Ok(Value::Bool(false)),
            _ => Err(value_error(format!("`{text}` is neither `true` nor `false`"))),
        },
        Value::Number(_) => text
            .trim()
            .parse::<u64>()
            .map(Value::from)
            .map_err(|_| value_error(format!("`{text}` is not a whole number"))),
        _ => Ok(Value::String(text)),
    }
}

fn lookup<'a>(tree: &'a Value, path: &str) -> &'a Value {
    path.split('.').try_fold(tree, |value, key| value.get(key)).unwrap_or(&Value::Null)
}

fn set(tree: &mut Value, path: &str, value: Value) {
    let mut place = tree;
    for key in path.split('.') {
        if !place.is_object() {
            *place = Value::Object(Map::new());
        }
        place = &mut place[key];
    }
    *place = value;
}

#[cfg(test)]
mod tests;
