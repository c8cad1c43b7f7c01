;; Deployed as acc://traced, it calls itself. `once` ignores a failed call, and `many` makes 200 good calls
;; and then failing ones until its gas is gone.
(module
  (import "accumen" "call_contract" (func $call (param i32 i32 i32 i32 i32 i32 i64 i32 i32) (result i32)))
  (import "accumen" "accuwasm_log" (func $log (param i32 i32 i32)))
  (import "accumen" "accuwasm_abort" (func $abort (param i32 i32)))
  (memory 1)
  (data (i32.const 0) "acc://tracedgoodfail")
  (func $check (call $abort (i32.const 16) (i32.const 4)))
  (func (export "fail") (call $log (i32.const 3) (i32.const 16) (i32.const 4)) (call $check))
  (func (export "good") (call $log (i32.const 1) (i32.const 12) (i32.const 4)))
  (func $invoke (param $entry i32)
    (drop (call $call (i32.const 0) (i32.const 12) (local.get $entry) (i32.const 4)
      (i32.const 0) (i32.const 0) (i64.const -1) (i32.const 0) (i32.const 0))))
  (func $once (export "once") (call $invoke (i32.const 12)) (call $invoke (i32.const 16)))
  (func (export "many") (local $count i32)
    (loop
      (call $invoke (i32.const 12))
      (br_if 0 (i32.lt_u (local.tee $count (i32.add (local.get $count) (i32.const 1))) (i32.const 200))))
    (loop (call $invoke (i32.const 16)) (br 0)))
  (func $deep (export "deep") (call $deep))
  (func (export "accumen_reentrant")))
