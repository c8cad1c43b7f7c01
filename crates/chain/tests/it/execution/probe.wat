;; Functions that try the borders of what a contract may do.
(module
  (import "accumen" "accuwasm_tx_data" (func $input (param i32 i32) (result i32)))
  (import "accumen" "accuwasm_tx_sender" (func $sender (param i32 i32) (result i32)))
  (import "accumen" "accuwasm_set" (func $set (param i32 i32 i32 i32)))
  (import "accumen" "emit_event" (func $event (param i32 i32 i32 i32)))
  (import "accumen" "return_data" (func $return (param i32 i32)))
  (import "accumen" "contract_address" (func $self (param i32 i32) (result i32)))
  (import "accumen" "entry" (func $entry (param i32 i32) (result i32)))
  (import "accumen" "transfer" (func $transfer (param i32 i32 i64) (result i32)))
  (import "accumen" "l0_write_data" (func $write_data (param i32 i32 i32 i32)))
  (import "accumen" "call_contract"
    (func $call (param i32 i32 i32 i32 i32 i32 i64 i32 i32) (result i32)))
  (memory 2)
  (data (i32.const 256) "echo")
  (data (i32.const 264) "acc://cells")
  (data (i32.const 280) "\01\02")
  (data (i32.const 288) "before")
  (data (i32.const 296) "answer")
  (data (i32.const 304) "acc://alice.acme/log")
  (data (i32.const 328) "endless")

  (func (export "accumen_payable"))
  (func (export "accumen_reentrant"))

  ;; Reports and returns its input, which is at 65536.
  (func (export "echo") (local $length i32)
    (local.set $length (call $input (i32.const 65536) (i32.const 65536)))
    (call $event (i32.const 256) (i32.const 4) (i32.const 65536) (local.get $length))
    (call $return (i32.const 65536) (local.get $length)))

  (func $endless (export "endless")
    (loop $again (br $again)))

  ;; A pointer and a length whose sum has no place in 32 bits as a signed number.
  (func (export "overflow")
    (call $set (i32.const 0x7fffffff) (i32.const 0x7fffffff) (i32.const 0) (i32.const 0)))

  ;; Calls the function of acc://cells that the input names, between two writes of its own, and returns the answer.
  (func (export "relay") (local $length i32)
    (local.set $length (call $input (i32.const 0) (i32.const 64)))
    (call $set (i32.const 288) (i32.const 6) (i32.const 280) (i32.const 1))
    (i32.store (i32.const 128)
      (call $call
        (i32.const 264) (i32.const 11) (i32.const 0) (local.get $length) (i32.const 280) (i32.const 2)
        (i64.const -1) (i32.const 512) (i32.const 64)))
    (call $set (i32.const 296) (i32.const 6) (i32.const 128) (i32.const 4))
    (call $return (i32.const 128) (i32.const 4)))

  ;; Calls itself as deep as it may go, and returns the depth.
  (func (export "down") (local $length i32)
    (local.set $length (call $self (i32.const 0) (i32.const 64)))
    (i32.store (i32.const 512) (i32.const 0))
    (drop
      (call $call
        (i32.const 0) (local.get $length) (i32.const 64) (call $entry (i32.const 64) (i32.const 16))
        (i32.const 0) (i32.const 0) (i64.const -1) (i32.const 512) (i32.const 4)))
    (i32.store (i32.const 512) (i32.add (i32.load (i32.const 512)) (i32.const 1)))
    (call $return (i32.const 512) (i32.const 4)))

  ;; Lets another call of itself burn the gas that the input says, eight bytes, and returns the answer.
  (func (export "burn") (local $length i32)
    (drop (call $input (i32.const 64) (i32.const 8)))
    (local.set $length (call $self (i32.const 0) (i32.const 64)))
    (i32.store (i32.const 512)
      (call $call
        (i32.const 0) (local.get $length) (i32.const 328) (i32.const 7) (i32.const 0) (i32.const 0)
        (i64.load (i32.const 64)) (i32.const 520) (i32.const 4)))
    (call $return (i32.const 512) (i32.const 4)))

  ;; Writes its input to an outside account.
  (func (export "publish")
    (call $write_data
      (i32.const 304) (i32.const 20) (i32.const 0) (call $input (i32.const 0) (i32.const 64))))

  (func (export "keep"))

  ;; Pays 40 tokens to the transaction's sender, and returns whether it has them.
  (func (export "give")
    (i32.store (i32.const 128)
      (call $transfer (i32.const 0) (call $sender (i32.const 0) (i32.const 64)) (i64.const 40)))
    (call $return (i32.const 128) (i32.const 4))))
