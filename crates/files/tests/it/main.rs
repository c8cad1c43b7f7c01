//! The reader and the CSV writer through their public interface.
//!
//! The CLI's `saved_files` tests check that the commands use them.

use std::io::Read as _;
use std::path::Path;

use bowline_files::csv::{Quoting, is_formula, row};
use bowline_files::{Document, JsonLines, decode};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};

const DOCUMENTS: [(&str, &str); 4] = [
    ("a.JSON", "{\"name\": \"NO\",\n\"steps\": [{\"size\": 1},\n{\n\n\"size\": \"007\"}]}\n"),
    ("a.Yml", "name: NO\nsteps:\n  - size: 1\n  # second\n  - size: 007\n"),
    ("-", "name: NO\nsteps:\n  - size: 1\n\n  - {size: '007'}\n"),
    ("a.TOML", "name = 'NO'\n[[steps]]\nsize = 1\n[[steps]]\nsize = '007'\n"),
];

fn document(name: &str, text: &str) -> Document {
    Document::new(Path::new(name), text.to_owned())
}

fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}\r\n", text.replace('\n', "\r\n"));
    vec![
        text.trim_end_matches('\n').into(),
        format!("{text}\n  \n").into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

#[test]
fn every_format_and_saved_form_has_the_same_value_and_positions() {
    #[derive(Debug, serde::Deserialize)]
    struct Plan {
        #[serde(rename = "steps")]
        _steps: Vec<std::collections::HashMap<String, u8>>,
    }
    for (name, text) in DOCUMENTS {
        for bytes in saved_forms(text) {
            let document = document(name, &decode(&bytes).unwrap());
            assert_eq!(
                document.value().unwrap(),
                json!({"name": "NO", "steps": [{"size": 1}, {"size": "007"}]})
            );
            let problem = document.parse::<Plan>().unwrap_err().problem;
            assert!(
                problem.starts_with("steps[1].size: ") && problem.ends_with(" at line 5"),
                "{name}: {problem}"
            );
            assert_eq!(
                document.locate("steps[1].url: missing"),
                format!("steps[1].url: missing ({name}, line 5)")
            );
            assert_eq!(document.locate("/steps/1/size: bad"), format!("/steps/1/size: bad ({name}, line 5)"));
            assert_eq!(document.locate("no `such` name"), "no `such` name");
        }
    }
}

#[test]
fn common_mistakes_are_explained_in_the_terms_of_the_file() {
    for (name, text, expected) in [
        ("a.yaml", "port: 1\nport: 2", "`port` is not allowed"),
        ("a.yaml", r#"path: "C:\data""#, "write a backslash as"),
        ("a.json", r#"{"path": "C:\data"}"#, "write a backslash as"),
        ("a.toml", r#"path = "C:\data""#, "write a backslash as"),
        ("a.yaml", "port: 70000", "expected an integer from 0 to 65535 at line 1"),
    ] {
        let problem =
            document(name, text).parse::<std::collections::HashMap<String, u16>>().unwrap_err().problem;
        assert!(problem.contains(expected), "{problem}");
    }
}

#[test]
fn errors_name_the_line_and_do_not_quote_it() {
    for (name, text) in [
        ("a.json", "{\n\"key\": \"s3cret\" 1}"),
        ("a.yaml", "a: 1\nkey: s3cret: 1"),
        ("a.toml", "a = 1\nkey = \"s3cret"),
    ] {
        let error = document(name, text).value().unwrap_err().to_string();
        assert!(error.contains(name) && error.contains("line 2") && !error.contains("s3cret"), "{error}");
    }
    assert!(decode(b"a\ncaf\xe9").unwrap_err().to_string().starts_with("line 2 is not UTF-8"));
}

#[test]
fn numbers_stay_numbers_in_csv() {
    let cells = ["-1.5", "-1+1", "=1+1", "a,\"b\"", ""].map(str::to_owned);
    assert_eq!(row(&cells, b',', Quoting::Necessary), r#"-1.5,'-1+1,'=1+1,"a,""b""","#);
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn json_lines_are_restored_but_a_cut_line_is_not(texts in prop::collection::vec("(?s).{0,20}", 1..5)) {
        let restored = |bytes: &[u8]| {
            let mut text = String::new();
            JsonLines::new(bytes).read_to_string(&mut text).map(|_| text)
        };
        let original: String = texts.into_iter().map(|text| Value::from(text).to_string() + "\n").collect();
        for bytes in saved_forms(&original) {
            prop_assert_eq!(&restored(&bytes)?, &original);
        }
        let cut = &original[..original.len() - 2];
        prop_assert_eq!(restored(cut.as_bytes())?, cut);
    }

    #[test]
    fn csv_cells_read_back_and_none_is_a_formula(cells in prop::collection::vec("[-=+@ \t\r\n\",;aé]{0,6}", 2..5)) {
        for quoting in [Quoting::Necessary, Quoting::Text, Quoting::Always] {
            let line = row(&cells, b';', quoting);
            let record = csv::ReaderBuilder::new().delimiter(b';').from_reader(line.as_bytes()).headers()?.clone();
            prop_assert!(!record.iter().any(is_formula));
            prop_assert_eq!(&record.iter().map(|cell| cell.trim_start_matches('\'')).collect::<Vec<_>>(), &cells);
        }
    }
}
