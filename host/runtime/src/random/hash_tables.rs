//! Finds the hash tables of a Rust module that do not use the standard library's key, such as an `FxHashMap`.
//!
//! `hashbrown` has a function that grows a table, which is compiled once for each hasher and never inlined. In a
//! standard map, its calls lead to SipHash's use of a key. Code of any other form counts as another hasher.

use std::collections::{BTreeMap, BTreeSet};

use wasmparser::{FunctionBody, KnownCustom, Name, Operator, Parser, Payload, TypeRef};
use wasmtime::Result;

use super::hash_counter::SIPHASH_CONSTANTS;

/// The module must have its function names.
pub(super) fn has_other_hasher(module: &[u8]) -> Result<bool> {
    let mut next_index = 0;
    let mut bodies = BTreeMap::new();
    let mut growers = Vec::new();
    for payload in Parser::new(0).parse_all(module) {
        match payload? {
            Payload::ImportSection(section) => {
                for import in section.into_imports() {
                    next_index += u32::from(matches!(import?.ty, TypeRef::Func(_)));
                }
            }
            Payload::CodeSectionEntry(body) => {
                bodies.insert(next_index, body);
                next_index += 1;
            }
            Payload::CustomSection(section) => growers.extend(find_growers(section.as_known())?),
            _ => {}
        }
    }
    for grower in growers {
        if !leads_to_key(grower, &bodies)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn find_growers(section: KnownCustom<'_>) -> Result<Vec<u32>> {
    let mut growers = Vec::new();
    let KnownCustom::Name(subsections) = section else { return Ok(growers) };
    for subsection in subsections {
        let Name::Function(functions) = subsection? else { continue };
        for function in functions {
            let function = function?;
            if function.name.contains("reserve_rehash") {
                growers.push(function.index);
            }
        }
    }
    Ok(growers)
}

fn leads_to_key(start: u32, bodies: &BTreeMap<u32, FunctionBody<'_>>) -> Result<bool> {
    let mut seen = BTreeSet::from([start]);
    let mut pending = vec![start];
    while let Some(index) = pending.pop() {
        let Some(body) = bodies.get(&index) else { continue };
        let mut follows_constant = false;
        for operator in body.get_operators_reader()? {
            let operator = operator?;
            match operator {
                Operator::I64Xor if follows_constant => return Ok(true),
                Operator::Call { function_index } if seen.insert(function_index) => pending.push(function_index),
                _ => {}
            }
            follows_constant = matches!(operator, Operator::I64Const { value } if value == SIPHASH_CONSTANTS[0]);
        }
    }
    Ok(false)
}
