;; Functions that return what the host tells them. The imports are from all three names of the host.
(module
  (import "accumen" "accuwasm_tx_data" (func $input (param i32 i32) (result i32)))
  (import "accumen" "return_data" (func $return (param i32 i32)))
  (import "accumen" "sha256" (func $sha256 (param i32 i32 i32)))
  (import "accumen" "ed25519_verify" (func $verify (param i32 i32 i32 i32) (result i32)))
  (import "accumen" "call_kind" (func $kind (result i32)))
  (import "accumen" "call_value" (func $value (result i64)))
  (import "accumen" "balance" (func $balance (result i64)))
  (import "accuwasm_host" "accuwasm_log" (func $log (param i32 i32 i32)))
  (import "accuwasm_host" "accuwasm_tx_get_id" (func $id (param i32 i32) (result i32)))
  (import "accuwasm_host" "accuwasm_gas_consume" (func $consume (param i64)))
  (import "accuwasm_host" "accuwasm_block_height" (func $height (result i64)))
  (import "accuwasm_host" "accuwasm_block_timestamp" (func $time (result i64)))
  (import "env" "credits_quote" (func $quote (param i64) (result i64)))
  (import "env" "l0_send_tokens" (func $send (param i32 i32 i32 i32 i64)))
  (import "env" "l0_update_auth" (func $authorize (param i32 i32 i32 i32)))
  (memory 1)
  (data (i32.const 2048) "acc://alice.acme/tokens")
  (data (i32.const 2080) "acc://bob.acme/tokens")
  (data (i32.const 2112) "acc://bob.acme/book")

  (func (export "accumen_payable"))

  ;; Puts the input at 0, and gives its length.
  (func $read (result i32)
    (call $input (i32.const 0) (i32.const 1024)))

  ;; The input as a number of eight bytes.
  (func $number (result i64)
    (drop (call $read))
    (i64.load (i32.const 0)))

  (func $answer (param $number i64)
    (i64.store (i32.const 1024) (local.get $number))
    (call $return (i32.const 1024) (i32.const 8)))

  (func (export "hash")
    (call $sha256 (i32.const 0) (call $read) (i32.const 1024))
    (call $return (i32.const 1024) (i32.const 32)))

  ;; The input is a key, a signature and a message.
  (func (export "verify")
    (call $answer
      (i64.extend_i32_u
        (call $verify (i32.const 0) (i32.const 96) (i32.sub (call $read) (i32.const 96)) (i32.const 32)))))

  (func (export "id")
    (call $return (i32.const 0) (call $id (i32.const 0) (i32.const 64))))

  (func (export "kind") (call $answer (i64.extend_i32_u (call $kind))))
  (func (export "value") (call $answer (call $value)))
  (func (export "balance") (call $answer (call $balance)))
  (func (export "height") (call $answer (call $height)))
  (func (export "time") (call $answer (call $time)))
  (func (export "quote") (call $answer (call $quote (call $number))))
  (func (export "consume") (call $consume (call $number)))
  (func (export "log") (call $log (i32.const 2) (i32.const 0) (call $read)))

  (func (export "send")
    (call $send (i32.const 2048) (i32.const 23) (i32.const 2080) (i32.const 21) (call $number)))

  (func (export "authorize")
    (call $authorize (i32.const 2048) (i32.const 23) (i32.const 2112) (i32.const 19))))
