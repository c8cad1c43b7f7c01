//! Parses a list of people from CSV, as exported by HR systems and spreadsheets. This module does no I/O.
//!
//! A missing column leaves that attribute unchanged, and an empty cell clears it. Rows are numbered as a
//! spreadsheet shows them.

use bowline_files::csv::CsvTable;

use crate::definition::Problem;
use crate::people::normalized;
use crate::record::Roles;

/// Each column's name, followed by its alternative headings as normalized by [`heading_key`].
const COLUMNS: [&[&str]; 8] = [
    &["login", "username", "userprincipalname", "loginname"],
    &["name", "fullname", "displayname", "employeename"],
    &["firstname", "givenname"],
    &["lastname", "surname", "familyname"],
    &["email", "emailaddress", "workemail", "mail", "primaryemail"],
    &["roles", "role"],
    &["department"],
    &["manager", "managerlogin", "manageremail", "reportsto", "supervisor"],
];
const LOGIN: usize = 0;
const EMAIL: usize = 4;

/// Heading words under which `yes` means that the person is active. Under `INACTIVE_WORDS`, it means the
/// opposite.
const ACTIVE_WORDS: [&str; 3] = ["active", "enabled", "employed"];
const INACTIVE_WORDS: [&str; 8] =
    ["inactive", "disabled", "deactivated", "suspended", "terminated", "archived", "blocked", "deleted"];
/// Words that may precede a status word in a column heading.
const SUBJECT_WORDS: [&str; 10] =
    ["is", "account", "user", "employee", "employment", "worker", "hr", "current", "signin", "new"];

const YES_WORDS: [&str; 4] = ["true", "yes", "y", "1"];
const NO_WORDS: [&str; 4] = ["false", "no", "n", "0"];

/// One person's row. `None` means that the file lacks the column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RosterRow {
    pub(crate) number: usize,
    /// Empty if the row has only an address.
    pub(crate) login: String,
    pub(crate) name: Option<String>,
    pub(crate) email: Option<Option<String>>,
    pub(crate) roles: Option<Roles>,
    pub(crate) department: Option<Option<String>>,
    /// The manager's login, email address or name.
    pub(crate) manager: Option<Option<String>>,
    pub(crate) is_active: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PeopleRoster {
    pub(crate) rows: Vec<RosterRow>,
    pub(crate) ignored_columns: Vec<String>,
    /// Problems with individual rows. The caller adds its own to this list.
    pub(crate) problems: Vec<Problem>,
}

impl RosterRow {
    pub(crate) fn problem(&self, column: &str, message: impl Into<String>) -> Problem {
        Problem::new(format!("row {}, {column}", self.number), message)
    }
}

/// A column that says whether a person is active.
struct StatusColumn {
    position: usize,
    heading: String,
    /// Whether `yes` means active, as under `Enabled`, and not inactive, as under `Suspended`.
    yes_is_active: bool,
    /// Whether an empty cell is ignored. Otherwise it is an error.
    is_optional: bool,
}

impl PeopleRoster {
    pub(crate) fn parse(bytes: &[u8], rows_max: usize) -> Result<Self, Problem> {
        let is_key = |heading: &str| matches!(column_of(&heading_key(heading)), Some(LOGIN | EMAIL));
        let table = CsvTable::parse_export(bytes, rows_max, is_key)
            .map_err(|problem| Problem::new("file", problem))?;
        let mut positions = [None; COLUMNS.len()];
        let mut statuses = Vec::new();
        let mut ignored_columns = Vec::new();
        for (position, heading) in table.headings.iter().enumerate() {
            let key = heading_key(heading);
            let truncated_heading: String = heading.chars().take(100).collect();
            // Google Workspace exports both columns, and its `Work Email` is only a secondary contact
            // address.
            let is_secondary =
                key == "workemail" && table.headings.iter().any(|other| is_google_address(other));
            if !is_secondary && let Some(column) = column_of(&key) {
                if positions[column].replace(position).is_some() {
                    let message = format!("two columns mean `{}`; remove one", COLUMNS[column][0]);
                    return Err(Problem::new("file", message));
                }
            } else if let Some(status) = StatusColumn::new(position, &key, &truncated_heading) {
                statuses.push(status);
            } else if might_be_status(&key, table.rows.iter().map(|(_, cells)| &cells[position])) {
                let message = format!(
                    "the column `{truncated_heading}` may say who has left; rename it to `active`, or remove it"
                );
                return Err(Problem::new("file", message));
            } else if !heading.is_empty() {
                ignored_columns.push(truncated_heading);
            }
        }
        if positions[LOGIN].or(positions[EMAIL]).is_none() {
            return Err(Problem::new("file", "the headings must include `login` or `email`"));
        }
        let mut rows = Vec::new();
        let mut problems = Vec::new();
        for (number, cells) in &table.rows {
            let mut row =
                parse_row(*number, positions.map(|position| position.map(|position| &cells[position])));
            for status in &statuses {
                match status.read(&cells[status.position]) {
                    // If the status columns disagree, the person is treated as inactive.
                    Ok(Some(is_active)) => row.is_active = Some(is_active && row.is_active != Some(false)),
                    Ok(None) => {}
                    Err(message) => problems.push(row.problem(&status.heading, message)),
                }
            }
            rows.push(row);
        }
        Ok(Self { rows, ignored_columns, problems })
    }
}

impl StatusColumn {
    fn new(position: usize, key: &str, heading: &str) -> Option<Self> {
        let mut word = key;
        while let Some(rest) = SUBJECT_WORDS.iter().find_map(|subject| word.strip_prefix(subject)) {
            word = rest;
        }
        // Microsoft 365 calls it `Block credential`.
        let is_negative = INACTIVE_WORDS.contains(&word) || matches!(word, "blockcredential" | "blocksignin");
        let is_positive = ACTIVE_WORDS.contains(&word) || matches!(word, "status" | "activestatus");
        (is_negative || is_positive).then(|| Self {
            position,
            heading: heading.to_owned(),
            yes_is_active: is_positive,
            is_optional: is_negative || key.starts_with("new"),
        })
    }

    fn read(&self, cell: &str) -> Result<Option<bool>, &'static str> {
        match cell.to_lowercase().as_str() {
            "" if self.is_optional => Ok(None),
            word if YES_WORDS.contains(&word) => Ok(Some(self.yes_is_active)),
            word if NO_WORDS.contains(&word) => Ok(Some(!self.yes_is_active)),
            word if ACTIVE_WORDS.contains(&word) => Ok(Some(true)),
            word if INACTIVE_WORDS.contains(&word) => Ok(Some(false)),
            _ => Err("must be yes, no, true, false, active, inactive, suspended or terminated"),
        }
    }
}

/// A heading in lower case, without spaces, punctuation and Google Workspace's remarks such as `[Required]`.
fn heading_key(heading: &str) -> String {
    let name = heading.split('[').find(|part| !part.trim().is_empty()).unwrap_or_default();
    name.to_lowercase().chars().filter(|letter| letter.is_alphanumeric()).collect()
}

fn is_google_address(heading: &str) -> bool {
    heading.eq_ignore_ascii_case("Email Address [Required]")
}

fn column_of(key: &str) -> Option<usize> {
    COLUMNS.iter().position(|names| names.contains(&key))
}

/// Whether ignoring an unknown column could keep someone active who has left, because it contains leaving
/// dates or a value such as `Terminated`.
fn might_be_status<'c>(key: &str, mut cells: impl Iterator<Item = &'c str>) -> bool {
    const DEPARTURE_WORDS: [&str; 7] =
        ["terminat", "leaver", "leavingdate", "leavedate", "exitdate", "enddate", "lastworkingday"];
    if DEPARTURE_WORDS.iter().any(|part| key.contains(part)) {
        return cells.any(|cell| !cell.is_empty());
    }
    cells.any(|cell| ["terminated", "inactive", "suspended", "deactivated"].contains(&&*cell.to_lowercase()))
}

fn parse_row(number: usize, cells: [Option<&str>; COLUMNS.len()]) -> RosterRow {
    let [login, name, first_name, last_name, email, roles, department, manager] = cells;
    let value = |cell: &str| (!cell.is_empty()).then(|| cell.to_owned());
    let full_name = format!("{} {}", first_name.unwrap_or_default(), last_name.unwrap_or_default());
    RosterRow {
        number,
        login: normalized(login.unwrap_or_default()),
        name: name.and_then(value).or_else(|| value(full_name.trim())),
        email: email.map(value),
        roles: roles.map(|cell| crate::definition::parse_roles([cell])),
        department: department.map(value),
        manager: manager.map(value),
        is_active: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hr_export_gives_the_same_people_as_a_plain_file() {
        let plain = "name,email,roles,active\nAnn Müller,ann@x.example,BUDGET_OWNER|FINANCE,yes\n";
        let export = "\u{feff}First Name;Last Name;Work E-mail;Role;Status;Salary;\r\n\
                      Ann; Müller ;ann@x.example;\"Finance; Budget owner\";Active;1;\r\n;;;;;;\r\n";
        let [plain, export] = [plain, export].map(|text| PeopleRoster::parse(text.as_bytes(), 9).unwrap());
        assert_eq!((export.rows, export.ignored_columns), (plain.rows, vec!["Salary".to_owned()]));
    }

    #[test]
    fn a_google_workspace_export_is_read() {
        let export = "Users of x.example\n\nFirst Name [Required],Last Name [Required],Email Address [Required],\
                      Status [READ ONLY],Work Email,2sv Enrolled [READ ONLY],New Status [UPLOAD ONLY]\n\
                      Ann,Lee,ann@x.example,Suspended,other@x.example,True,\n";
        let roster = PeopleRoster::parse(export.as_bytes(), 9).unwrap();
        let expected = RosterRow {
            number: 4,
            name: Some("Ann Lee".to_owned()),
            email: Some(Some("ann@x.example".to_owned())),
            is_active: Some(false),
            ..RosterRow::default()
        };
        assert_eq!((roster.rows, roster.problems), (vec![expected], Vec::new()));
    }

    #[test]
    fn status_columns_are_never_silently_ignored() {
        let parse = |headings: &str, cells: &str| {
            PeopleRoster::parse(format!("login,{headings}\nann,{cells}").as_bytes(), 9)
        };
        for (headings, cells, expected) in [
            ("Enabled", "False", Some(false)),
            ("accountEnabled", "TRUE", Some(true)),
            ("Employment Status", "Terminated", Some(false)),
            ("Is Disabled", "yes", Some(false)),
            ("Block credential", "False", Some(true)),
            ("Suspended", "", None),
            ("Status,Enabled", "Active,no", Some(false)),
            ("Enabled,Status", "no,Active", Some(false)),
            ("Marital status,Termination date", "Single,", None),
        ] {
            assert_eq!(parse(headings, cells).unwrap().rows[0].is_active, expected, "{headings}");
        }
        for (heading, cell) in [("Termination date", "2030-01-31"), ("Lifecycle", "Terminated")] {
            assert!(parse(heading, cell).unwrap_err().message.contains(heading));
        }
    }

    #[test]
    fn errors_identify_the_ambiguous_column_or_cell() {
        let message = |text: &str| PeopleRoster::parse(text.as_bytes(), 9).unwrap_err().message;
        assert!(message("name\nAnn").contains("`login` or `email`"));
        assert!(message("email,mail\na,b").contains("two columns mean `email`"));
        let roster = PeopleRoster::parse(b"login,active\nann,yes\n\nbob,\n", 9).unwrap();
        assert_eq!(
            roster.problems.iter().map(|problem| &problem.path).collect::<Vec<_>>(),
            ["row 4, active"]
        );
    }
}
