//! Checks the imports between modules against docs/architecture.md, and the references between
//! code and docs.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use crate::sources::{files, is_test, root, with_slashes};

/// The imports of each module, by paths such as `proto::gossip::list`.
type Imports = BTreeMap<String, BTreeSet<String>>;

/// The module path of a file in `src`.
fn module_of(file: &Path) -> String {
    let path = file.strip_prefix(root().join("src")).unwrap().with_extension("");
    let parts: Vec<&str> = path.iter().map(|part| part.to_str().unwrap()).collect();
    let parts = match parts.as_slice() {
        [parts @ .., "mod"] => parts,
        parts => parts,
    };
    parts.join("::")
}

/// The code of a file without comments, tests and visibility, which imports nothing.
fn code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines = text.lines();
    let uncommented = lines.map(|line| line.split("//").next().unwrap());
    uncommented
        .collect::<Vec<_>>()
        .join("\n")
        .replace("pub(in super::super) ", "pub ")
        .replace("pub(in crate::", "pub(in ")
}

/// `a::{b, c::{d, e}}` as `a::b`, `a::c::d`, `a::c::e`.
fn expand(tree: &str, found: &mut Vec<String>) {
    let tree = tree.trim();
    let Some((start, rest)) = tree.split_once('{') else {
        let name = tree.split(" as ").next().unwrap().trim();
        if !name.is_empty() {
            found.push(name.to_owned());
        }
        return;
    };
    let inner = rest.strip_suffix('}').unwrap_or(rest);
    let (mut depth, mut from) = (0, 0);
    for (at, letter) in inner.char_indices().chain([(inner.len(), ',')]) {
        match letter {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let branch = inner[from..at].trim();
                if !branch.is_empty() {
                    expand(&format!("{start}{branch}"), found);
                }
                from = at + 1;
            }
            _ => {}
        }
    }
}

/// All paths that the code uses without importing them.
fn inline_paths(code: &str) -> Vec<String> {
    let is_path = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
    let words = code.split(|letter| !is_path(letter));
    let named = words.filter(|word| word.contains("::"));
    named.map(|word| word.trim_end_matches(':').to_owned()).collect()
}

/// The whole of a path that begins with an imported name. After `use super::a`, the path `a::b`
/// means `super::a::b`.
fn whole_path(path: &str, used: &[String]) -> Option<String> {
    let (name, rest) = path.split_once("::")?;
    let ending = format!("::{name}");
    let mut imports = used.iter().map(|import| import.trim_end_matches("::self"));
    let import = imports.find(|import| import.ends_with(&ending))?;
    Some(format!("{import}::{rest}"))
}

/// The imports of a module from this crate.
fn imports_of(module: &str, text: &str, modules: &BTreeSet<String>) -> BTreeSet<String> {
    let code = code(text);
    let mut used = Vec::new();
    for tree in code.split("use ").skip(1) {
        expand(tree.split(';').next().unwrap(), &mut used);
    }
    let mut paths = inline_paths(&code);
    let continued: Vec<String> = paths.iter().filter_map(|path| whole_path(path, &used)).collect();
    paths.extend(continued);
    paths.extend(used);

    let here: Vec<&str> = module.split("::").collect();
    let mut imports = BTreeSet::new();
    for path in paths {
        let mut parts: Vec<&str> = path.split("::").collect();
        let mut base: Vec<&str> = match parts[0] {
            "crate" | "rumormill" => Vec::new(),
            "super" | "self" => here.clone(),
            child if modules.contains(&format!("{module}::{child}")) => here.clone(),
            _ => continue,
        };
        while let Some(first) = parts.first().copied() {
            match first {
                "crate" | "rumormill" | "self" => {}
                "super" => {
                    base.pop();
                }
                _ => break,
            }
            parts.remove(0);
        }
        base.extend(parts);
        while !base.is_empty() && !modules.contains(&base.join("::")) {
            base.pop();
        }
        let found = base.join("::");
        if !found.is_empty() && found != module {
            imports.insert(found);
        }
    }
    imports
}

fn imports() -> Imports {
    let mut found = Vec::new();
    files(&root().join("src"), ".rs", &mut found);
    found.retain(|file| !is_test(file));
    let modules: BTreeSet<String> = found.iter().map(|file| module_of(file)).collect();
    let of = |file: PathBuf| {
        let module = module_of(&file);
        let imports = imports_of(&module, &fs::read_to_string(file).unwrap(), &modules);
        (module, imports)
    };
    found.into_iter().map(of).collect()
}

/// The first part of a module's path.
fn top(module: &str) -> &str {
    module.split("::").next().unwrap()
}

/// The rows of the table in docs/architecture.md with the allowed imports.
fn table() -> BTreeMap<String, BTreeSet<String>> {
    let design = fs::read_to_string(root().join("docs/architecture.md")).unwrap();
    let (_, table) = design.split_once("| module | imports |").expect("the table is there");
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let names = |cell: &str| -> BTreeSet<String> {
        cell.split('`').skip(1).step_by(2).map(str::to_owned).collect()
    };
    let mut allowed = BTreeMap::new();
    for row in rows {
        let cells: Vec<&str> = row.split('|').collect();
        for module in names(cells[1]) {
            allowed.insert(module, names(cells[2]));
        }
    }
    allowed
}

#[test]
fn modules_import_only_what_the_architecture_allows() {
    let allowed = table();
    let mut real: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for (module, imports) in imports() {
        let from = top(&module);
        if from == "lib" {
            continue;
        }
        let of = real.entry(from.to_owned()).or_default();
        of.extend(imports.iter().map(|other| top(other).to_owned()).filter(|other| other != from));
    }
    assert!(real.len() > 8, "the modules were found: {real:?}");
    for (module, imports) in &real {
        let row = allowed
            .get(module)
            .unwrap_or_else(|| panic!("docs/architecture.md has no row for {module}"));
        assert_eq!(imports, row, "{module}");
    }
}

/// All modules that can be reached from a module by following imports.
fn reachable<'a>(imports: &'a Imports, from: &'a str) -> BTreeSet<&'a str> {
    let (mut reached, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        for other in imports.get(module).into_iter().flatten() {
            if reached.insert(other.as_str()) {
                next.push(other);
            }
        }
    }
    reached
}

/// Two modules can import each other through different files, which then form no cycle.
#[test]
fn the_allowed_imports_have_no_cycles() {
    let allowed = table();
    for module in allowed.keys() {
        let itself = reachable(&allowed, module).contains(module.as_str());
        assert!(!itself, "{module} imports itself over {:?}", allowed[module]);
    }
}

fn is_below(module: &str, folder: &str) -> bool {
    module.strip_prefix(folder).is_some_and(|rest| rest.starts_with("::"))
}

/// A module and its children may import each other, because children add methods to its types. So
/// each direction is left out once, and any other cycle is found.
#[test]
fn imports_have_no_cycles() {
    for keeps_children in [true, false] {
        let mut imports = imports();
        for (module, others) in &mut imports {
            others.retain(|other| match keeps_children {
                true => !is_below(module, other),
                false => !is_below(other, module),
            });
        }
        for module in imports.keys() {
            let itself = reachable(&imports, module).contains(module.as_str());
            assert!(!itself, "{module} imports itself over {:?}", imports[module]);
        }
    }
}

#[test]
fn advice_that_names_a_part_of_the_programs_has_words_for_the_library_too() {
    let mut found = Vec::new();
    for folder in ["src/proto", "src/node", "src/net"] {
        files(&root().join(folder), ".rs", &mut found);
    }
    found.retain(|file| !is_test(file));
    let mut users = BTreeSet::new();
    for file in found {
        let code = code(&fs::read_to_string(&file).unwrap())
            .replace("\"CONFIG is behind\"", "")
            .replace(" -- ", "");
        if ["CONFIG", "SIGHUP", " /view", " --", "(--", "\"--"]
            .iter()
            .any(|word| code.contains(word))
        {
            users.insert(module_of(&file));
        }
    }
    // The others are the texts of public errors and of metrics, which no log translates.
    let expected = [
        "net::secure::keys",
        "node::library::metrics",
        "proto::base::advice",
        "proto::kv::request",
        "proto::machine::network::listed",
    ];
    assert_eq!(Vec::from_iter(users), expected);
}

#[test]
fn only_os_depends_on_the_operating_system() {
    let mut found = Vec::new();
    files(&root().join("src"), ".rs", &mut found);
    // The library cannot make the unsafe calls of `bin::allocator`.
    found.retain(|file| {
        !is_test(file) && top(&module_of(file)) != "os" && module_of(file) != "bin::allocator"
    });
    assert!(found.len() > 100, "the files were found");
    for file in found {
        let code = code(&fs::read_to_string(&file).unwrap());
        for word in [
            "nix::",
            "(unix",
            "(windows",
            "::windows",
            "target_os",
            "target_vendor",
            "os::fd",
            "\"/proc",
        ] {
            assert!(!code.contains(word), "{} has {word}", file.display());
        }
    }
}

#[test]
fn each_select_of_a_host_is_biased_so_that_a_test_network_repeats_itself() {
    let mut found = Vec::new();
    for folder in ["src/node", "src/net", "src/setup"] {
        files(&root().join(folder), ".rs", &mut found);
    }
    for file in found.iter().filter(|file| !is_test(file)) {
        for branches in code(&fs::read_to_string(file).unwrap()).split("select! {").skip(1) {
            assert!(branches.trim_start().starts_with("biased;"), "{}", file.display());
        }
    }
}

/// The folders of `proto`, lowest first. Folders of one layer do not import each other.
const LAYERS: [&[&str]; 7] = [
    &["base"],
    &["membership"],
    &["message"],
    &["machine"],
    &["flow"],
    &["gossip", "kv"],
    &["peer", "seed"],
];

#[test]
fn folders_of_proto_import_only_lower_layers() {
    let folder = |module: &str| module.strip_prefix("proto::").map(|rest| top(rest).to_owned());
    let layer = |folder: &str| LAYERS.iter().position(|all| all.contains(&folder)).unwrap();
    let mut upward = Vec::new();
    for (module, imports) in imports() {
        for other in imports {
            if let Some((from, to)) = folder(&module).zip(folder(&other))
                && from != to
                && layer(&from) <= layer(&to)
            {
                upward.push(format!("{module} > {other}").replace("proto::", ""));
            }
        }
    }
    // Commands and messages carry the store's requests and writes, whose types stay with the store.
    let exceptions = [
        "machine::commands > kv::request",
        "machine::config > kv::store",
        "machine::operator > kv::write",
        "machine::turn > kv::request",
        "message > kv::message",
    ];
    assert_eq!(upward, exceptions);
}

/// The paths of documentation in a text, each with the position after it.
fn pages_named(text: &str) -> impl Iterator<Item = (&str, usize)> {
    let is_part = |c: char| c.is_alphanumeric() || "_-./".contains(c);
    text.match_indices(".md").map(move |(at, _)| {
        let start = text[..at].rfind(|c| !is_part(c)).map_or(0, |before| before + 1);
        (&text[start..at + 3], at + 3)
    })
}

#[test]
fn pages_named_in_the_code_exist() {
    let mut found = Vec::new();
    for dir in ["src", "tests", "benches", "examples", "tools", "docs"] {
        files(&root().join(dir), if dir == "docs" { ".md" } else { ".rs" }, &mut found);
    }
    found.retain(|file| !file.ends_with("tests/api/architecture.rs"));
    let pages = ["README.md", "CONTRIBUTING.md", "SECURITY.md"];
    found.extend(pages.map(|name| root().join(name)));
    let mut named = 0;
    for file in found {
        let text = fs::read_to_string(&file).unwrap();
        // A reference may continue on the next line.
        let text = text.replace("\n///", "").replace("\n//!", "").replace("\n    //", "");
        for (name, after) in pages_named(&text) {
            let page = [root().join(name), file.parent().unwrap().join(name)];
            let page = page.iter().find(|page| page.is_file());
            let Some(page) = page else { panic!("{} names {name}", file.display()) };
            named += 1;
            let Some(rest) = text[after..].strip_prefix(", section ") else { continue };
            let number: String = rest.chars().take_while(char::is_ascii_digit).collect();
            let has = fs::read_to_string(page).unwrap().contains(&format!("\n## {number}. "));
            assert!(has, "{} names section {number} of {name}", file.display());
        }
    }
    assert!(named > 40, "references were found: {named}");
}

/// The anchor of a heading.
fn anchor_of(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.chars().filter(|c| c.is_alphanumeric() || "-_".contains(*c)).collect()
}

/// The pages of the manual, without the guide that rustdoc shows.
fn manual() -> Vec<PathBuf> {
    let pages = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", "SECURITY.md"];
    let mut pages = pages.map(|name| root().join(name)).to_vec();
    pages.push(root().join("contrib/kubernetes/README.md"));
    files(&root().join("docs"), ".md", &mut pages);
    pages
}

#[test]
fn each_link_of_a_page_leads_to_a_file_and_a_heading() {
    let mut broken = Vec::new();
    for page in manual() {
        let text = fs::read_to_string(&page).unwrap();
        let links = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
        // The published package has no examples.
        for link in links.filter(|link| !link.contains("://") && !link.contains("examples/")) {
            let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = if file.is_empty() { page.clone() } else { page.with_file_name(file) };
            let has_anchor = || {
                let text = fs::read_to_string(&file).unwrap();
                text.lines().any(|line| line.starts_with('#') && anchor_of(line) == anchor)
            };
            if !(file.exists() && (anchor.is_empty() || has_anchor())) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert_eq!(broken, [""; 0]);
}

/// zsh takes no comment at its prompt, and passes the words to the command.
#[test]
fn no_command_to_paste_has_a_comment() {
    let mut found = Vec::new();
    for page in manual() {
        let text = fs::read_to_string(&page).unwrap();
        let mut language = None;
        for line in text.lines() {
            if let Some(name) = line.strip_prefix("```") {
                language = language.xor(Some(name));
            }
            let is_command = language.map_or(line.starts_with("    "), |name| name == "sh");
            if is_command && line.split(' ').any(|word| word == "#") {
                found.push(format!("{}: {line}", page.display()));
            }
        }
    }
    assert_eq!(found, [""; 0]);
}

#[test]
fn no_line_of_prose_is_longer_than_120_characters() {
    let mut found = Vec::new();
    for page in manual().into_iter().chain([root().join("src/guide.md")]) {
        let text = fs::read_to_string(&page).unwrap();
        let outside_of_fences = text.split("```").step_by(2).flat_map(str::lines);
        for line in outside_of_fences {
            let is_prose = !line.starts_with('|') && !line.starts_with("    ");
            if is_prose && line.chars().count() > 120 {
                found.push(format!("{}: {line}", page.display()));
            }
        }
    }
    assert_eq!(found, [""; 0]);
}

/// The texts between backticks, outside of code blocks.
fn quoted(text: &str) -> impl Iterator<Item = &str> {
    let prose = text.lines().filter(|line| !line.starts_with("    "));
    prose.flat_map(|line| line.split('`').skip(1).step_by(2))
}

#[test]
fn files_constants_and_tests_named_in_the_docs_exist() {
    let mut found = Vec::new();
    for dir in ["src", "tests", "benches", "examples", "tools"] {
        files(&root().join(dir), ".rs", &mut found);
    }
    let read = |file: &PathBuf| fs::read_to_string(file).unwrap();
    let code: Vec<(String, String)> =
        found.iter().map(|file| (with_slashes(file), read(file))).collect();
    let mut docs = vec![root().join("README.md"), root().join("CONTRIBUTING.md")];
    files(&root().join("docs"), ".md", &mut docs);
    let mut named = [0; 3];
    for doc in docs {
        let (text, doc) = (fs::read_to_string(&doc).unwrap(), doc.display().to_string());
        for name in quoted(&text) {
            let lower = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
            let upper = |c: char| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_';
            let is_path = |c: char| lower(c) || c == '/';
            if name.strip_suffix(".rs").is_some_and(|path| path.chars().all(is_path)) {
                let ending = format!("/{name}");
                assert!(code.iter().any(|(file, _)| file.ends_with(&ending)), "{doc}: {name}");
                named[0] += 1;
            } else if let Some((module, constant)) = name.split_once("::")
                && module.chars().all(lower)
                && constant.contains('_')
                && constant.chars().all(upper)
            {
                let of = [format!("/{module}.rs"), format!("/{module}/mod.rs")];
                let is_there = |(file, text): &(String, String)| {
                    of.iter().any(|ending| file.ends_with(ending))
                        && text.contains(&format!("const {constant}: "))
                };
                assert!(code.iter().any(is_there), "{doc}: {name}");
                named[1] += 1;
            } else if name.contains('_') && name.chars().all(upper) && name != "PROPTEST_CASES" {
                assert!(code.iter().any(|(_, text)| text.contains(name)), "{doc}: {name}");
                named[1] += 1;
            } else if name.matches('_').count() > 3
                && name.chars().all(lower)
                && !name.starts_with("rumormill_")
            {
                let function = format!("fn {name}(");
                assert!(code.iter().any(|(_, text)| text.contains(&function)), "{doc}: {name}");
                named[2] += 1;
            }
        }
    }
    assert!(named.iter().all(|named| *named > 10), "files, constants, tests: {named:?}");
}
