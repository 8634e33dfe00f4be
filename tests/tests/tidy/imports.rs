//! Finds which source files of a crate use each other's items.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// A path below the crate's root, such as `["index", "session"]`.
type ItemPath = Vec<String>;

/// The files that each file uses.
pub(super) type Graph = BTreeMap<ItemPath, BTreeSet<ItemPath>>;

/// Words, `::` and single symbols, without comments, literals and the trailing test module.
pub(super) fn tokens(source: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_alphanumeric() || c == '_';
    let mut rest = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or(source).trim_start();
    let mut found = Vec::new();
    while let Some(first) = rest.chars().next() {
        let length = skipped_length(rest).unwrap_or_else(|| {
            let length = match first {
                ':' if rest.starts_with("::") => 2,
                _ if is_word(first) => rest.find(|c| !is_word(c)).unwrap_or(rest.len()),
                _ => first.len_utf8(),
            };
            found.push(&rest[..length]);
            length
        });
        rest = rest[length..].trim_start();
    }
    found
}

/// The length of the comment or literal that `text` starts with.
fn skipped_length(text: &str) -> Option<usize> {
    let through = |start: usize, end: &str| text[start..].find(end).map(|at| start + at + end.len());
    if text.starts_with("//") {
        return through(0, "\n");
    }
    if let Some(raw) = text.strip_prefix("br").or_else(|| text.strip_prefix('r'))
        && let Some(content) = raw.trim_start_matches('#').strip_prefix('"')
    {
        return through(text.len() - content.len(), &format!("\"{}", &raw[..raw.len() - content.len() - 1]));
    }
    let mut characters = text.char_indices();
    let (_, quote) = characters.next()?;
    let is_character = quote == '\'' && (text[1..].starts_with('\\') || text.chars().nth(2) == Some('\''));
    if quote != '"' && !is_character {
        return None;
    }
    loop {
        match characters.next()? {
            (at, c) if c == quote => return Some(at + 1),
            (_, '\\') => drop(characters.next()),
            _ => {}
        }
    }
}

/// Reads a path or a `use` tree from the front of `tokens`, and adds each path that it names.
fn read_tree(tokens: &mut &[&str], mut path: ItemPath, paths: &mut Vec<ItemPath>) {
    while let [first, rest @ ..] = *tokens {
        *tokens = rest;
        if *first == "{" {
            while tokens[0] != "}" {
                read_tree(tokens, path.clone(), paths);
                *tokens = &tokens[tokens.iter().position(|token| [",", "}"].contains(token)).expect("a closed tree")..];
                *tokens = tokens.strip_prefix(&[","]).unwrap_or(tokens);
            }
            *tokens = &tokens[1..];
            return;
        }
        match *first {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" => {}
            name => path.push(name.to_owned()),
        }
        match tokens.strip_prefix(&["::"]) {
            Some(rest) => *tokens = rest,
            None => break,
        }
    }
    paths.push(path);
}

pub(super) fn graph(src: &Path, files: Vec<PathBuf>) -> Graph {
    let mut sources = BTreeMap::new();
    for file in files {
        let relative = file.strip_prefix(src).expect("below src").with_extension("");
        let names = relative.iter().map(|name| name.to_string_lossy().into_owned());
        let module: ItemPath = names.filter(|name| !["lib", "main", "mod"].contains(&name.as_str())).collect();
        sources.insert(module, fs::read_to_string(&file).expect("readable"));
    }
    graph_of(&sources)
}

fn graph_of(sources: &BTreeMap<ItemPath, String>) -> Graph {
    // A re-export is not a use: whoever imports the item uses the file that defines it.
    let (mut uses, mut reexports) = (Vec::new(), BTreeMap::new());
    for (module, source) in sources {
        let child = |name: &str| [module.clone(), vec![name.to_owned()]].concat();
        let all = tokens(source);
        let mut rest = all.as_slice();
        while let [first, second, ..] = rest {
            let before = &all[..all.len() - rest.len()];
            let is_local = ["crate", "super", "self"].contains(first) || sources.contains_key(&child(first));
            if !is_local || *second != "::" || before.ends_with(&["::"]) || before.ends_with(&["."]) {
                rest = &rest[1..];
                continue;
            }
            let mut paths = Vec::new();
            read_tree(&mut rest, module.clone(), &mut paths);
            for path in paths {
                match (before, path.last()) {
                    ([.., "pub" | ")", "use"], Some(name)) => drop(reexports.insert(child(name), path)),
                    _ => uses.push((module, path)),
                }
            }
        }
    }
    let mut graph = Graph::new();
    for (module, mut path) in uses {
        while !sources.contains_key(&path) {
            match reexports.get(&path).filter(|target| **target != path) {
                Some(target) => path.clone_from(target),
                None => drop(path.pop()),
            }
        }
        if path != *module {
            graph.entry(module.clone()).or_default().insert(path);
        }
    }
    graph
}

/// Each use that is part of a cycle, as `a -> b`.
pub(super) fn cyclic_uses(graph: &Graph) -> Vec<String> {
    let reaches = |from: &ItemPath, goal: &ItemPath| {
        let (mut seen, mut pending) = (BTreeSet::new(), vec![from]);
        while let Some(module) = pending.pop() {
            pending.extend(graph.get(module).into_iter().flatten().filter(|used| seen.insert(*used)));
        }
        seen.contains(goal)
    };
    let name = |module: &ItemPath| if module.is_empty() { "crate".to_owned() } else { module.join("::") };
    let uses = graph.iter().flat_map(|(user, used)| used.iter().map(move |used| (user, used)));
    uses.filter(|(user, used)| reaches(used, user)).map(|(a, b)| format!("{} -> {}", name(a), name(b))).collect()
}

#[test]
fn finds_a_cycle_through_a_reexport_and_ignores_text() {
    let cycles = |c: &str| {
        let sources = [
            ("", "mod a; mod c; pub use a::{A, b::B};"),
            ("a", "pub mod b; fn f() { b::g() }"),
            ("a/b", "use crate::{c::{self, C as D}, unknown};"),
            ("c", c),
        ];
        let module = |path: &str| path.split_terminator('/').map(str::to_owned).collect();
        cyclic_uses(&graph_of(&sources.map(|(path, source)| (module(path), source.to_owned())).into()))
    };
    assert_eq!(cycles("fn f<'a>() { '\"'; super::A::new() }"), ["a -> a::b", "a::b -> c", "c -> a"]);
    assert_eq!(cycles("use crate::B;"), ["a::b -> c", "c -> a::b"]);
    assert_eq!(cycles("// crate::A\nconst T: &str = r#\"\" crate::A\"#; const U: &str = \"\\\" crate::A\";"), [""; 0]);
}
