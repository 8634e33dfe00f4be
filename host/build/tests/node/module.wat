;; The features of wasm-bindgen's output, and orders of evaluation that a translation could get wrong.
;; After a change, run `wat2wasm module.wat` from WABT.
(module
  (import "./imports.mjs" "double" (func $double (param i64) (result i64)))
  (memory (export "memory") 1 3)
  (table $functions funcref (elem $grow $double))
  (table $objects (export "objects") 0 externref)
  (global $calls (export "calls") (mut i32) (i32.const 0))
  (data (i32.const 0) "\01\02\03\04\05\06\07\88")

  (func $grow (result i32)
    (global.set $calls (i32.add (global.get $calls) (i32.const 1)))
    (memory.grow (i32.const 1)))
  (func (export "storeAfterGrowth") (i32.store (i32.const 65536) (call $grow)))
  (func (export "load") (param i32) (result i32) (i32.load (local.get 0)))
  (func (export "copy") (param i32) (memory.copy (local.get 0) (i32.const 0) (i32.const 8)))
  (func (export "keep") (param externref) (result i32) (table.grow $objects (local.get 0) (i32.const 1)))
  (func (export "indirect") (param i32) (result i64)
    (call_indirect $functions (param i64) (result i64) (i64.load (i32.const 0)) (local.get 0)))

  (func (export "arithmetic") (param i64 i64) (result i64 i64 i64 i32 f32)
    (i64.mul (local.get 0) (local.get 1))
    (i64.div_s (local.get 0) (local.get 1))
    (i64.rotl (local.get 0) (local.get 1))
    (i64.lt_u (local.get 0) (local.get 1))
    (f32.convert_i64_u (local.get 0)))

  (func (export "order") (param i32) (result i32 i32)
    (local.get 0)
    (local.set 0 (i32.add (local.get 0) (i32.const 1)))
    (select (local.get 0) (i32.const 7) (local.tee 0 (i32.and (local.get 0) (i32.const 2)))))

  (func (export "sum") (param i32) (result i32)
    (block $done (result i32)
      (i32.const 0)
      (loop $next (param i32) (result i32)
        (i32.add (local.get 0))
        (br_table $done $next (local.tee 0 (i32.sub (local.get 0) (i32.const 1))))))))
