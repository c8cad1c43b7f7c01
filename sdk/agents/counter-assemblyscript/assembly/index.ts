// Counts twice, in its memory and under a key: the same agent as `counter`, in AssemblyScript.

import { Json, Message, ObjectWriter, exported, imported, storage } from "../../../assemblyscript-agent/assembly";

export { caxton_alloc } from "../../../assemblyscript-agent/assembly";

let count: i64 = 0;

export function handle_message(text: usize, length: i32): i32 {
  const message = Message.read(text, length);
  let total = storage.getI64("total");
  if (message.performative != "query-ref") {
    const add = message.content.get("add");
    const added: i64 = add === null ? 1 : add.toI64(1);
    count += added;
    total += added;
    const refused = storage.setI64("total", total);
    if (refused < 0) return refused;
  }
  return message.answer(new ObjectWriter().i64("count", count).i64("total", total).toString());
}

export function export_state(out: usize): i32 {
  return exported(out, count.toString());
}

export function import_state(state: usize, length: i32): i32 {
  count = new Json(imported(state, length)).toI64();
  return 0;
}
