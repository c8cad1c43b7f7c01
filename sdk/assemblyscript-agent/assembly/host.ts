// The functions that the host offers to agents, as they are imported. Texts and bytes cross as a place and a length.
//
// An answer of 0 or more is success, -1 not found, -2 invalid, -3 too large, -4 limit reached, -5 not allowed. A
// function that fills a buffer answers the length of what there is, and writes only if all of it fits.

// @ts-ignore: decorator
@external("caxton", "send")
export declare function send(draft: usize, length: i32): i32;
// @ts-ignore: decorator
@external("caxton", "reply")
export declare function reply(draft: usize, length: i32): i32;
// @ts-ignore: decorator
@external("caxton", "timer_set")
export declare function setTimer(delayMs: i64): i64;
// @ts-ignore: decorator
@external("caxton", "timer_cancel")
export declare function cancelTimer(id: i64): i32;
// @ts-ignore: decorator
@external("caxton", "store")
export declare function store(key: usize, keyLength: i32, value: usize, valueLength: i32): i32;
// @ts-ignore: decorator
@external("caxton", "load")
export declare function load(key: usize, keyLength: i32, buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("caxton", "delete")
export declare function remove(key: usize, keyLength: i32): i32;
// @ts-ignore: decorator
@external("caxton", "list")
export declare function list(prefix: usize, prefixLength: i32, buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("caxton", "now")
export declare function now(): i64;
// @ts-ignore: decorator
@external("caxton", "random")
export declare function random(buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("caxton", "log")
export declare function log(level: i32, text: usize, length: i32): i32;
// @ts-ignore: decorator
@external("caxton", "tool_call")
export declare function callTool(call: usize, length: i32, id: usize, size: i32): i32;
// @ts-ignore: decorator
@external("caxton", "environment")
export declare function environment(name: usize, nameLength: i32, buffer: usize, size: i32): i32;
// @ts-ignore: decorator
@external("caxton", "abort")
export declare function abort(text: usize, length: i32): void;
