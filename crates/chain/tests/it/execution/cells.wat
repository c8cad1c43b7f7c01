;; Numbers of eight bytes in cells. One byte names a cell; a call's input is the names of the cells that it is about.
(module
  (import "accumen" "accuwasm_tx_data" (func $input (param i32 i32) (result i32)))
  (import "accumen" "accuwasm_get" (func $get (param i32 i32 i32 i32) (result i32)))
  (import "accumen" "accuwasm_set" (func $set (param i32 i32 i32 i32)))
  (import "accumen" "accuwasm_delete" (func $delete (param i32 i32)))
  (import "accumen" "accuwasm_iterator_new" (func $iterate (param i32 i32) (result i32)))
  (import "accumen" "accuwasm_iterator_next" (func $step (param i32 i32 i32 i32 i32) (result i32)))
  (import "accumen" "emit_event" (func $event (param i32 i32 i32 i32)))
  (import "accumen" "return_data" (func $return (param i32 i32)))
  (memory 1)
  (data (i32.const 256) "moved")

  (func $names
    (drop (call $input (i32.const 0) (i32.const 16))))

  ;; The number is left at 64, too.
  (func $load (param $cell i32) (result i64)
    (i64.store (i32.const 64) (i64.const 0))
    (drop (call $get (local.get $cell) (i32.const 1) (i32.const 64) (i32.const 8)))
    (i64.load (i32.const 64)))

  (func $save (param $cell i32) (param $number i64)
    (i64.store (i32.const 64) (local.get $number))
    (call $set (local.get $cell) (i32.const 1) (i32.const 64) (i32.const 8)))

  ;; Takes one from the first cell and gives it to the second.
  (func $move (export "move")
    (call $names)
    (call $save (i32.const 0) (i64.sub (call $load (i32.const 0)) (i64.const 1)))
    (call $save (i32.const 1) (i64.add (call $load (i32.const 1)) (i64.const 1)))
    (call $event (i32.const 256) (i32.const 5) (i32.const 0) (i32.const 2)))

  ;; Does the same and fails.
  (func (export "fail")
    (call $move)
    (unreachable))

  (func (export "forget")
    (call $names)
    (call $delete (i32.const 0) (i32.const 1)))

  (func (export "read")
    (call $names)
    (drop (call $load (i32.const 0)))
    (call $return (i32.const 64) (i32.const 8)))

  ;; A number that depends on all cells and their order. It goes into the first cell.
  (func (export "digest") (local $iterator i32) (local $sum i64)
    (call $names)
    (local.set $iterator (call $iterate (i32.const 0) (i32.const 0)))
    (loop $next
      (i32.store (i32.const 128) (i32.const 1))
      (i32.store (i32.const 132) (i32.const 8))
      (if
        (i32.eq
          (call $step
            (local.get $iterator) (i32.const 136) (i32.const 128) (i32.const 144) (i32.const 132))
          (i32.const 1))
        (then
          (local.set $sum
            (i64.add
              (i64.mul (local.get $sum) (i64.const 31))
              (i64.add (i64.load8_u (i32.const 136)) (i64.load (i32.const 144)))))
          (br $next))))
    (call $save (i32.const 0) (local.get $sum))
    (call $return (i32.const 64) (i32.const 8))))
