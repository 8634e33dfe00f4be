//! Rewrites a Rust module so that all hash maps of a workflow have the same key.
//!
//! The standard library draws a key once, and adds 1 to its first word for each map. A map's order would therefore
//! depend on all earlier maps, including those of steps, which replays skip. The addition cannot be found after
//! inlining, but the word's use can: SipHash XORs it with two fixed constants. A call before each XOR clears the
//! counter if the word derives from [`MARKED_KEY`], which only workflows get. Other keys keep their hashes.

use wasm_encoder::{CodeSection, Encode as _, Function, Instruction, Module, RawSection, SectionId};
use wasmparser::{BinaryReader, CodeSectionReader, FunctionBody, ImportSectionReader, Operator, TypeRef};
use wasmtime::{Result, bail, ensure};

use crate::snapshot::binary::{contains, sections};

/// The upper half is the mark, and the lower half counts maps. Running workflows depend on this value.
pub(super) const MARKED_KEY: i64 = 0x5b3e_c9a7 << 32;
/// The words of SipHash's initial state that are combined with the key's first word.
pub(super) const SIPHASH_CONSTANTS: [i64; 2] = [0x736f_6d65_7073_6575, 0x6c79_6765_6e65_7261];
/// The encoding of `(func (param i64) (result i64))`.
const FUNCTION_TYPE: [u8; 5] = [0x60, 1, 0x7e, 1, 0x7e];

/// Fails unless every use of the constants is recognised, because a partial rewrite would corrupt maps.
pub(super) fn remove_counter(module: &[u8]) -> Result<Vec<u8>> {
    let mut output = Module::new();
    let mut type_index = 0_u32;
    let mut function_index = 0;
    for (id, data) in sections(module)? {
        let reader = BinaryReader::new(data, 0);
        if id == SectionId::Type as u8 {
            type_index = reader.clone().read_var_u32()?;
            output.section(&RawSection { id, data: &append_item(reader, &FUNCTION_TYPE)? });
        } else if id == SectionId::Import as u8 {
            for import in ImportSectionReader::new(reader)?.into_imports() {
                function_index += u32::from(matches!(import?.ty, TypeRef::Func(_)));
            }
            output.section(&RawSection { id, data });
        } else if id == SectionId::Function as u8 {
            function_index += reader.clone().read_var_u32()?;
            let mut item = Vec::new();
            type_index.encode(&mut item);
            output.section(&RawSection { id, data: &append_item(reader, &item)? });
        } else if id == SectionId::Code as u8 {
            let is_vectorised = SIPHASH_CONSTANTS.iter().any(|constant| contains(data, &constant.to_le_bytes()));
            ensure!(!is_vectorised, "SipHash uses SIMD instructions");
            output.section(&rewrite_code(reader, function_index)?);
        } else {
            output.section(&RawSection { id, data });
        }
    }
    Ok(output.finish())
}

fn append_item(mut section: BinaryReader<'_>, item: &[u8]) -> Result<Vec<u8>> {
    let mut output = Vec::new();
    section.read_var_u32()?.saturating_add(1).encode(&mut output);
    output.extend(section.read_bytes(section.bytes_remaining())?);
    output.extend(item);
    Ok(output)
}

/// `callee` is the index of the function that this appends.
fn rewrite_code(section: BinaryReader<'_>, callee: u32) -> Result<CodeSection> {
    let mut code = CodeSection::new();
    let mut counts = [0_usize; 2];
    for body in CodeSectionReader::new(section)? {
        let body = body?;
        let mut output = Vec::new();
        let mut copied = 0;
        for (offset, constant) in find_key_uses(&body)? {
            output.extend(&body.as_bytes()[copied..offset]);
            Instruction::Call(callee).encode(&mut output);
            copied = offset;
            counts[constant] += 1;
        }
        output.extend(&body.as_bytes()[copied..]);
        code.raw(&output);
    }
    ensure!(counts[0] > 0 && counts[0] == counts[1], "SipHash's initialisation was not found");

    let mut function = Function::new([]);
    let mut instructions = function.instructions();
    instructions.i64_const(MARKED_KEY).local_get(0);
    instructions.local_get(0).i64_const(-1 << 32).i64_and().i64_const(MARKED_KEY).i64_eq();
    instructions.select().end();
    code.function(&function);
    Ok(code)
}

/// The offsets in the body at which a key is on top of the stack, each with the index of the constant that follows.
fn find_key_uses(body: &FunctionBody<'_>) -> Result<Vec<(usize, usize)>> {
    let mut uses = Vec::new();
    let mut operators = body.get_operators_reader()?;
    while !operators.eof() {
        let (Operator::I64Const { value }, offset) = operators.read_with_offset()? else { continue };
        let Some(constant) = SIPHASH_CONSTANTS.iter().position(|constant| *constant == value) else { continue };
        match operators.read()? {
            Operator::I64Xor => uses.push((offset - body.range().start, constant)),
            // The compiler has folded a key of zero, as in `DefaultHasher::new`.
            Operator::I64Store { .. } | Operator::I64Add => {}
            _ => bail!("SipHash's initialisation has an unknown form"),
        }
    }
    Ok(uses)
}
