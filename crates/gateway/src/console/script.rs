//! The console's one script, joined from its modules, so that a browser asks once and not for each of them.
//!
//! A module becomes a function that returns its exports. It comes after the modules that it needs, and the rest of its
//! text is unchanged. This file refuses to be a compiler: modules MUST import by name from files beside them, without
//! cycles, and export things where they are declared. A test checks every module for that.

/// The module that starts the page. It comes last, and exports nothing.
const MAIN: &str = "main.js";

const IMPORT: &str = "import ";

/// The modules by name.
static MODULES: [(&str, &str); 54] = [
    ("agent.js", include_str!("agent.js")),
    ("agents.js", include_str!("agents.js")),
    ("anchors.js", include_str!("anchors.js")),
    ("api.js", include_str!("api.js")),
    ("approval.js", include_str!("approval.js")),
    ("approvals.js", include_str!("approvals.js")),
    ("backups.js", include_str!("backups.js")),
    ("blocks.js", include_str!("blocks.js")),
    ("bytes.js", include_str!("bytes.js")),
    ("cascades.js", include_str!("cascades.js")),
    ("chain_proofs.js", include_str!("chain_proofs.js")),
    ("chains.js", include_str!("chains.js")),
    ("check.js", include_str!("check.js")),
    ("consumers.js", include_str!("consumers.js")),
    ("contracts.js", include_str!("contracts.js")),
    ("conversations.js", include_str!("conversations.js")),
    ("deliveries.js", include_str!("deliveries.js")),
    ("deploy.js", include_str!("deploy.js")),
    ("designer.js", include_str!("designer.js")),
    ("differences.js", include_str!("differences.js")),
    ("dom.js", include_str!("dom.js")),
    ("drawing.js", include_str!("drawing.js")),
    ("drop.js", include_str!("drop.js")),
    ("editor.js", include_str!("editor.js")),
    ("endpoints.js", include_str!("endpoints.js")),
    ("event.js", include_str!("event.js")),
    ("evidence.js", include_str!("evidence.js")),
    ("export.js", include_str!("export.js")),
    ("figures.js", include_str!("figures.js")),
    ("find.js", include_str!("find.js")),
    ("graph.js", include_str!("graph.js")),
    ("home.js", include_str!("home.js")),
    ("hosted.js", include_str!("hosted.js")),
    ("json.js", include_str!("json.js")),
    ("ledger.js", include_str!("ledger.js")),
    ("letters.js", include_str!("letters.js")),
    ("line.js", include_str!("line.js")),
    ("live.js", include_str!("live.js")),
    ("log.js", include_str!("log.js")),
    ("mailbox.js", include_str!("mailbox.js")),
    ("main.js", include_str!("main.js")),
    ("proofs.js", include_str!("proofs.js")),
    ("registry.js", include_str!("registry.js")),
    ("sequence.js", include_str!("sequence.js")),
    ("settings.js", include_str!("settings.js")),
    ("sign_in.js", include_str!("sign_in.js")),
    ("steps.js", include_str!("steps.js")),
    ("tasks.js", include_str!("tasks.js")),
    ("trail.js", include_str!("trail.js")),
    ("trials.js", include_str!("trials.js")),
    ("triggers.js", include_str!("triggers.js")),
    ("undelivered.js", include_str!("undelivered.js")),
    ("wallet.js", include_str!("wallet.js")),
    ("workflows.js", include_str!("workflows.js")),
];

/// All modules as one script.
pub(super) fn joined() -> String {
    let (mut script, mut added) = (String::new(), Vec::new());
    add(MAIN, &mut added, &mut script);
    script
}

/// Adds a module after those that it needs, unless it is there already.
fn add(name: &'static str, added: &mut Vec<&'static str>, script: &mut String) {
    let found = MODULES.iter().find(|(file, _)| *file == name && !added.contains(file));
    let Some(&(_, text)) = found else { return };
    added.push(name);
    let Module { body, needs, exports } = Module::read(text);
    for file in needs {
        add(file, added, script);
    }
    if name == MAIN {
        script.push_str(&body);
    } else {
        let (made, exports) = (variable(name), exports.join(", "));
        script.push_str(&format!("const {made} = (() => {{\n{body}return {{ {exports} }};\n}})();\n\n"));
    }
}

/// A module as a part of the one script.
#[derive(Default)]
struct Module {
    /// Its text, with constants in the place of imports.
    body: String,
    /// The files that it imports from.
    needs: Vec<&'static str>,
    /// The names that it exports.
    exports: Vec<&'static str>,
}

impl Module {
    fn read(mut text: &'static str) -> Self {
        let mut module = Self::default();
        while !text.is_empty() {
            // An import may have several lines.
            let end = if text.starts_with(IMPORT) { ";\n" } else { "\n" };
            let (statement, rest) = text.split_once(end).unwrap_or((text, ""));
            module.take(statement);
            text = rest;
        }
        module
    }

    fn take(&mut self, statement: &'static str) {
        let import = statement.strip_prefix(IMPORT).and_then(|import| import.split_once(" from \"./"));
        if let Some((names, file)) = import {
            let file = file.trim_end_matches('"');
            self.body.push_str(&format!("const {names} = {};\n", variable(file)));
            self.needs.push(file);
            return;
        }
        let declaration = statement.strip_prefix("export ");
        self.exports.extend(declaration.and_then(declared));
        self.body.push_str(declaration.unwrap_or(statement));
        self.body.push('\n');
    }
}

/// The constant that has a module's exports. No module uses such names.
fn variable(file: &str) -> String {
    format!("${}", file.trim_end_matches(".js"))
}

/// The name in `function NAME(`, `async function NAME(`, `const NAME =` or `class NAME {`.
fn declared(declaration: &'static str) -> Option<&'static str> {
    let (_, name) = declaration.trim_start_matches("async ").split_once(' ')?;
    name.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_').next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_module_stands_behind_those_that_it_needs() {
        let folder = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/console")).unwrap();
        let names = folder.map(|file| file.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| name.ends_with(".js")).collect();
        names.sort();
        assert_eq!(names, MODULES.map(|(name, _)| name));
        let script = joined();
        for name in names.iter().filter(|name| *name != MAIN) {
            let made = script.find(&format!("const {} = (() => {{", variable(name)));
            let used = script.find(&format!("}} = {};", variable(name)));
            assert!(made.is_some() && made < used, "{name} is made at {made:?} and used at {used:?}");
        }
        let left = script.lines().find(|line| line.starts_with(IMPORT) || line.starts_with("export "));
        assert_eq!(left, None, "a form that is not known");
    }

    #[test]
    fn imports_and_exports_become_constants_and_an_answer() {
        let text =
            "import { a,\nb } from \"./x.js\";\n\nexport async function* c(d) {\n}\nexport const e = 1;\n";
        let Module { body, needs, exports } = Module::read(text);
        assert_eq!((needs, exports), (vec!["x.js"], vec!["c", "e"]));
        assert_eq!(body, "const { a,\nb } = $x;\n\nasync function* c(d) {\n}\nconst e = 1;\n");
    }
}
