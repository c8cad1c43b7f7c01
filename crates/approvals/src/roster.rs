//! Reads a list of people from CSV, as HR systems and spreadsheets save it. It has no I/O.
//!
//! A missing column leaves that attribute unchanged, and an empty cell clears it. Rows are numbered as a spreadsheet shows them.

use bowline_files::csv::Table;

use crate::definition::Problem;
use crate::people::normalized;
use crate::record::Roles;

/// Each column's name, followed by its other headings in lower case without spaces and punctuation.
const COLUMNS: [&[&str]; 9] = [
    &["login", "username", "userprincipalname", "loginname"],
    &["name", "fullname", "displayname", "employeename"],
    &["firstname", "givenname"],
    &["lastname", "surname", "familyname"],
    &["email", "emailaddress", "workemail", "mail"],
    &["roles", "role"],
    &["department"],
    &["manager", "managerlogin", "manageremail", "reportsto", "supervisor"],
    &["active", "isactive", "status", "accountenabled"],
];

/// One person. `None` means that the file lacks the column.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct RosterRow {
    pub(crate) number: usize,
    pub(crate) login: String,
    pub(crate) name: Option<String>,
    pub(crate) email: Option<Option<String>>,
    pub(crate) roles: Option<Roles>,
    pub(crate) department: Option<Option<String>>,
    /// A login, an address or a name.
    pub(crate) manager: Option<Option<String>>,
    pub(crate) is_active: Option<bool>,
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Roster {
    pub(crate) rows: Vec<RosterRow>,
    pub(crate) ignored_columns: Vec<String>,
    /// Those of single rows, to which the caller adds its own.
    pub(crate) problems: Vec<Problem>,
}

impl RosterRow {
    pub(crate) fn problem(&self, column: &str, message: impl Into<String>) -> Problem {
        Problem::new(format!("row {}, {column}", self.number), message)
    }
}

impl Roster {
    pub(crate) fn parse(bytes: &[u8], rows_max: usize) -> Result<Self, Problem> {
        let table = Table::parse(bytes, rows_max).map_err(|problem| Problem::new("file", problem))?;
        let (mut positions, mut ignored_columns) = ([None; COLUMNS.len()], Vec::new());
        for (position, heading) in table.headings.iter().enumerate() {
            let key: String =
                heading.to_lowercase().chars().filter(|letter| letter.is_alphanumeric()).collect();
            match COLUMNS.iter().position(|names| names.contains(&key.as_str())) {
                Some(column) if positions[column].replace(position).is_some() => {
                    return Err(Problem::new(
                        "file",
                        format!("two columns mean `{}`; remove one", COLUMNS[column][0]),
                    ));
                }
                None if !heading.is_empty() => ignored_columns.push(heading.chars().take(100).collect()),
                _ => {}
            }
        }
        if positions[0].or(positions[4]).is_none() {
            return Err(Problem::new("file", "the first row must have the heading `login` or `email`"));
        }
        let (mut rows, mut problems) = (Vec::new(), Vec::new());
        for (number, cells) in &table.rows {
            let cells = positions.map(|position| position.map(|position| &cells[position]));
            rows.push(row(*number, cells, &mut problems));
        }
        Ok(Self { rows, ignored_columns, problems })
    }
}

fn row(number: usize, cells: [Option<&str>; COLUMNS.len()], problems: &mut Vec<Problem>) -> RosterRow {
    let [login, name, first_name, last_name, email, roles, department, manager, active] = cells;
    let value = |cell: &str| (!cell.is_empty()).then(|| cell.to_owned());
    let full_name = format!("{} {}", first_name.unwrap_or_default(), last_name.unwrap_or_default());
    let role = |role: &str| role.split_whitespace().collect::<Vec<_>>().join("_").to_uppercase();
    let mut row = RosterRow {
        number,
        login: normalized(login.or(email).unwrap_or_default()),
        name: name.and_then(value).or_else(|| value(full_name.trim())),
        email: email.map(value),
        roles: roles.map(|cell| {
            cell.split([',', ';', '|', '\n']).map(role).filter(|role| !role.is_empty()).collect()
        }),
        department: department.map(value),
        manager: manager.map(value),
        is_active: None,
    };
    match active.map(str::to_lowercase).as_deref() {
        None => {}
        Some("true" | "yes" | "y" | "1" | "active") => row.is_active = Some(true),
        Some("false" | "no" | "n" | "0" | "inactive" | "terminated") => row.is_active = Some(false),
        Some(_) => problems
            .push(row.problem("active", "must be yes, no, true, false, active, inactive or terminated")),
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hr_export_gives_the_same_people_as_a_plain_file() {
        let plain = "login,name,email,roles,active\nann@x.example,Ann Müller,ann@x.example,BUDGET_OWNER|FINANCE,yes\n";
        let export = "\u{feff}First Name;Last Name;Work E-mail;Role;Status;Salary;\r\n\
                      Ann; Müller ;ann@x.example;\"Finance; Budget owner\";Active;1;\r\n;;;;;;\r\n";
        let [plain, export] = [plain, export].map(|text| Roster::parse(text.as_bytes(), 9).unwrap());
        assert_eq!((export.rows, export.ignored_columns), (plain.rows, vec!["Salary".to_owned()]));
    }

    #[test]
    fn an_unclear_file_or_cell_is_named() {
        let message = |text: &str| Roster::parse(text.as_bytes(), 9).unwrap_err().message;
        assert!(message("name\nAnn").contains("`login` or `email`"));
        assert!(message("email,mail\na,b").contains("two columns mean `email`"));
        let roster = Roster::parse(b"login,active\nann,yes\n\nbob,\n", 9).unwrap();
        assert_eq!(
            roster.problems.iter().map(|problem| &problem.path).collect::<Vec<_>>(),
            ["row 4, active"]
        );
    }
}
