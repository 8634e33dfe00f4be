//! The rule against import cycles, and its two kinds of exception.

use std::collections::BTreeSet;

use super::imports::{Graph, ROOT};

/// Files that may use each other. They count as one file, so a cycle between them and another file is still found.
#[derive(Debug, Clone, Copy)]
pub(super) enum Exception {
    /// The modules that follow a recursive grammar.
    Grammar(&'static [&'static str]),
    /// A module and all modules below it.
    WithChildren(&'static str),
}

impl Exception {
    fn contains(self, module: &str) -> bool {
        match self {
            Self::Grammar(modules) => modules.contains(&module),
            Self::WithChildren(parent) => {
                module.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
            }
        }
    }

    /// The modules that the exception names, each of which must be in a cycle.
    fn named(self) -> Vec<&'static str> {
        match self {
            Self::Grammar(modules) => modules.to_vec(),
            Self::WithChildren(parent) => vec![parent],
        }
    }
}

/// Each use that is part of a forbidden cycle, as `a -> b`, and each exception that is invalid or not needed.
/// `graphs` has one entry for each library and binary of a package.
pub(super) fn problems(graphs: &[Graph], exceptions: &[Exception]) -> Vec<String> {
    let mut problems = Vec::new();
    for graph in graphs {
        problems.extend(cyclic_uses(graph, exceptions));
    }
    for (index, exception) in exceptions.iter().enumerate() {
        for module in exception.named() {
            let is_covered = exceptions.iter().enumerate().any(|(other, it)| other != index && it.contains(module));
            if module == ROOT {
                problems.push("a crate's root cannot be an exception".to_owned());
            } else if is_covered || !graphs.iter().any(|graph| is_in_cycle_within(graph, module, *exception)) {
                problems.push(format!("the exception for {module} is not needed"));
            }
        }
    }
    problems
}

fn uses(graph: &Graph) -> impl Iterator<Item = (&str, &str)> {
    graph.iter().flat_map(|(user, used)| used.iter().map(move |used| (user.as_str(), used.as_str())))
}

fn cyclic_uses(graph: &Graph, exceptions: &[Exception]) -> Vec<String> {
    let node = |module: &str| match exceptions.iter().find(|exception| exception.contains(module)) {
        Some(exception) => exception.named()[0].to_owned(),
        None => module.to_owned(),
    };
    let mut merged = Graph::new();
    for (user, used) in uses(graph) {
        merged.entry(node(user)).or_default().insert(node(used));
    }
    uses(graph)
        .filter(|(user, used)| node(user) != node(used) && reaches(&merged, &node(used), &node(user)))
        .map(|(user, used)| format!("{user} -> {used}"))
        .collect()
}

fn is_in_cycle_within(graph: &Graph, module: &str, exception: Exception) -> bool {
    let mut within = graph.clone();
    within.retain(|user, _| exception.contains(user));
    reaches(&within, module, module)
}

fn reaches(graph: &Graph, start: &str, goal: &str) -> bool {
    let mut seen = BTreeSet::new();
    let mut pending = vec![start];
    while let Some(module) = pending.pop() {
        let used = graph.get(module).into_iter().flatten().map(String::as_str);
        pending.extend(used.filter(|used| seen.insert(*used)));
    }
    seen.contains(goal)
}

#[test]
fn an_exception_allows_only_the_cycles_within_it_and_must_be_needed() {
    use Exception::{Grammar, WithChildren};

    // `a>b` means that `a` uses `b`.
    let check = |uses: &str, exceptions: &[Exception]| {
        let mut graph = Graph::new();
        for (user, used) in uses.split(' ').filter_map(|edge| edge.split_once('>')) {
            graph.entry(user.to_owned()).or_default().insert(used.to_owned());
        }
        problems(&[graph], exceptions)
    };
    let family = [WithChildren("a")];
    assert_eq!(check("a>a::x a::x>a a>b", &[]), ["a -> a::x", "a::x -> a"]);
    assert_eq!(check("a>a::x a::x>a a>b", &family), [""; 0]);
    assert_eq!(check("a>a::x a::x>a a::y>ab ab>a::z", &family), ["a::y -> ab", "ab -> a::z"]);
    assert_eq!(check("a>b b>a", &[Grammar(&["a", "b"])]), [""; 0]);

    let not_needed = ["the exception for a is not needed"];
    assert_eq!(check("a>a::x", &family), not_needed);
    assert_eq!(check("a>a::x a::x>a::y a::y>a::x", &family), not_needed);
    assert_eq!(check("a>b b>c c>b", &[Grammar(&["a", "b", "c"])]), not_needed);
    assert_eq!(check("crate>a a>crate", &[Grammar(&[ROOT, "a"])]), ["a crate's root cannot be an exception"]);
}
