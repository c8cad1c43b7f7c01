//! Takes as much memory as it is told, `{"mib":5}`, and keeps it. More than its manifest allows ends the instance.
//!
//! It writes to all of it, so the node really needs the memory.
#![no_std]

use core::arch::wasm32::memory_size;

use caxton::{agent, object, Agent, Buffer, Message, Outcome};

const KIB: [u8; 1_024] = [1; 1_024];

struct MemoryHog;

impl Agent for MemoryHog {
    const NEW: Self = MemoryHog;

    fn handle(&mut self, message: &Message) -> Outcome {
        let mib: u32 = message.content.field("mib").unwrap_or(1);
        for _ in 0..mib {
            let mut piece = Buffer::new();
            for _ in 0..1_024 {
                piece.push(&KIB);
            }
            // It is never free again.
            core::mem::forget(piece);
        }
        message.answer(&object! { pages: memory_size(0) as u32 })
    }
}

agent!(MemoryHog);
