;; Asks its host for what the letters of a message's content say, with pointers and lengths that fit or don't.
;;
;; Two letters from `a` to `p` are a byte. A step is a byte whose low half names a function, and a byte for each of its
;; arguments.
(module
    (import "caxton" "send" (func $send (param i32 i32) (result i32)))
    (import "caxton" "reply" (func $reply (param i32 i32) (result i32)))
    (import "caxton" "timer_set" (func $timer_set (param i64) (result i64)))
    (import "caxton" "timer_cancel" (func $timer_cancel (param i64) (result i32)))
    (import "caxton" "store" (func $store (param i32 i32 i32 i32) (result i32)))
    (import "caxton" "load" (func $load (param i32 i32 i32 i32) (result i32)))
    (import "caxton" "delete" (func $delete (param i32 i32) (result i32)))
    (import "caxton" "list" (func $list (param i32 i32 i32 i32) (result i32)))
    (import "caxton" "now" (func $now (result i64)))
    (import "caxton" "random" (func $random (param i32 i32) (result i32)))
    (import "caxton" "log" (func $log (param i32 i32 i32) (result i32)))
    (import "caxton" "tool_call" (func $tool_call (param i32 i32 i32 i32) (result i32)))
    (import "caxton" "environment" (func $environment (param i32 i32 i32 i32) (result i32)))
    (import "caxton" "abort" (func $abort (param i32 i32)))
    (memory 5)
    ;; The texts end with blanks, so that each is whole with 63 bytes.
    (data (i32.const 1024) "{\"to\":\"echo\",\"performative\":\"inform\",\"content\":[1, 2]}         ")
    (data (i32.const 1088) "{\"performative\":\"agree\",\"content\":\"yes\"}                       ")
    (data (i32.const 1152) "{\"tool\":\"search\",\"arguments\":{\"q\":1}}                          ")
    (data (i32.const 1216) "{\"capability\":\"x:v2\",\"performative\":\"cfp\"}                     ")
    (data (i32.const 1280) "key                                                            ")
    (data (i32.const 1344) "{\"to\":\"a\",\"performative\":\"inform\",\"delivery\":\"exactly_once\"}   ")
    (data (i32.const 1408) "{\"to\":\"a\",\"content\":1}                                         ")
    (global $at (mut i32) (i32.const 0))
    (global $end (mut i32) (i32.const 0))

    ;; Each message lies in the same place. One that is too long for it is refused.
    (func (export "caxton_alloc") (param $length i32) (result i32)
        (select (i32.const 131072) (i32.const 0) (i32.le_u (local.get $length) (i32.const 196608))))

    (func $half (param $place i32) (result i32)
        (i32.and (i32.sub (i32.load8_u (local.get $place)) (i32.const 97)) (i32.const 15)))

    ;; The next byte; 0 behind the last one.
    (func $next (result i32) (local $place i32)
        (local.set $place (global.get $at))
        (if (i32.ge_u (local.get $place) (global.get $end)) (then (return (i32.const 0))))
        (global.set $at (i32.add (local.get $place) (i32.const 2)))
        (i32.or (i32.shl (call $half (local.get $place)) (i32.const 4))
            (call $half (i32.add (local.get $place) (i32.const 1)))))

    ;; An argument: a small number, a text's place, a place at the memory's end, or one far outside.
    (func $value (result i32) (local $byte i32) (local $kind i32) (local $number i32)
        (local.set $byte (call $next))
        (local.set $kind (i32.and (local.get $byte) (i32.const 3)))
        (local.set $number (i32.shr_u (local.get $byte) (i32.const 2)))
        (if (i32.eqz (local.get $kind)) (then (return (local.get $number))))
        (if (i32.eq (local.get $kind) (i32.const 1))
            (then (return (i32.add (i32.const 1024) (i32.shl (local.get $number) (i32.const 6))))))
        (if (i32.eq (local.get $kind) (i32.const 2))
            (then (return (i32.sub (i32.shl (memory.size) (i32.const 16)) (local.get $number)))))
        (i32.shl (local.get $byte) (i32.const 24)))

    (func (export "handle_timer") (param i64) (result i32) (i32.const 0))

    ;; The message ends with the content, a quote and a brace.
    (func (export "handle_message") (param $message i32) (param $length i32) (result i32) (local $step i32)
        (global.set $end (i32.sub (i32.add (local.get $message) (local.get $length)) (i32.const 2)))
        (global.set $at (global.get $end))
        (block $found (loop $back
            (br_if $found (i32.eq (i32.load8_u (i32.sub (global.get $at) (i32.const 1))) (i32.const 34)))
            (global.set $at (i32.sub (global.get $at) (i32.const 1)))
            (br $back)))
        (block $done (loop $steps
            (br_if $done (i32.ge_u (global.get $at) (global.get $end)))
            (local.set $step (i32.and (call $next) (i32.const 15)))
            (if (i32.eq (local.get $step) (i32.const 0)) (then (drop (call $send (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 1)) (then (drop (call $reply (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 2)) (then
                (drop (call $timer_set (i64.extend_i32_s (call $value))))))
            (if (i32.eq (local.get $step) (i32.const 3)) (then
                (drop (call $timer_cancel (i64.extend_i32_s (call $value))))))
            (if (i32.eq (local.get $step) (i32.const 4)) (then
                (drop (call $store (call $value) (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 5)) (then
                (drop (call $load (call $value) (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 6)) (then (drop (call $delete (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 7)) (then
                (drop (call $list (call $value) (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 8)) (then (drop (call $now))))
            (if (i32.eq (local.get $step) (i32.const 9)) (then (drop (call $random (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 10)) (then
                (drop (call $log (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 11)) (then
                (drop (call $tool_call (call $value) (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 12)) (then
                (drop (call $environment (call $value) (call $value) (call $value) (call $value)))))
            (if (i32.eq (local.get $step) (i32.const 13)) (then (call $abort (call $value) (call $value))))
            (if (i32.eq (local.get $step) (i32.const 14)) (then (drop (memory.grow (call $value)))))
            (br $steps)))
        (i32.const 0)))
