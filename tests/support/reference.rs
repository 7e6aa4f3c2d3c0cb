//! The reference pages whose tables the code writes.

use std::fs;
use std::path::Path;

/// Asserts that a page ends with `tables`, which the caller has made from the code. With
/// `RUMORMILL_WRITE_REFERENCE` set, it writes them into the page instead.
pub fn check(page: &str, tables: &str) {
    const MARK: &str = "\n<!-- The code writes the tables below. -->\n\n";
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(page);
    let text = fs::read_to_string(&path).unwrap();
    let (intro, shown) = text.split_once(MARK).expect("the page has the mark");

    if std::env::var_os("RUMORMILL_WRITE_REFERENCE").is_some() {
        fs::write(&path, format!("{intro}{MARK}{tables}")).unwrap();
        return;
    }

    for (shown, real) in shown.lines().zip(tables.lines()) {
        assert_eq!(shown, real, "RUMORMILL_WRITE_REFERENCE=1 writes {page}");
    }
    assert_eq!(shown.lines().count(), tables.lines().count(), "{page}");
}
