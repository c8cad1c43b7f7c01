//! What an agent is, and the functions of its module that the host calls.
//!
//! The host writes a text where `caxton_alloc` has room and names that place in the next call. The room belongs to
//! the module and may be the same each time.

use core::cell::UnsafeCell;

use crate::buffer::Buffer;
use crate::failure::Outcome;
use crate::message::Message;

/// Room for a text that stays for the next one. More is given back, so that one large message costs nothing later.
const INBOX_BYTES_MAX: usize = 65_536;

/// The text that the host hands over.
static INBOX: Kept<Buffer> = Kept::new(Buffer::new());
/// The state that the host fetches after the call that has exported it.
static OUTBOX: Kept<Buffer> = Kept::new(Buffer::new());

/// An agent. [`agent!`](crate::agent!) makes a module of it.
pub trait Agent: Sized {
    /// The agent before its first call.
    const NEW: Self;

    /// Begins. If it fails, the agent does not run.
    fn start(&mut self) -> Outcome {
        Ok(())
    }

    /// Handles a message.
    fn handle(&mut self, message: &Message<'_>) -> Outcome;

    /// A [timer](crate::timer) is due.
    fn timer(&mut self, id: i64) -> Outcome {
        let _ = id;
        Ok(())
    }

    /// Ends: there is no further call of this instance.
    fn stop(&mut self) -> Outcome {
        Ok(())
    }
}

/// An agent whose memory can leave the instance: it goes to the next version, and to the disk while no message comes.
pub trait State: Agent {
    /// Writes what the next instance needs, in any form.
    fn export(&self, out: &mut Buffer);

    /// Takes over what another instance has written, perhaps one of a former version. It follows `start`.
    fn import(&mut self, state: &[u8]) -> Outcome;
}

/// Makes a module of an agent: `agent!(Echo)`, or `agent!(Counter with state)` if it implements [`State`].
#[macro_export]
macro_rules! agent {
    ($agent:ident) => {
        static AGENT: $crate::Kept<$agent> = $crate::Kept::new(<$agent as $crate::Agent>::NEW);

        /// Room for a text of the host.
        #[no_mangle]
        pub extern "C" fn caxton_alloc(size: usize) -> *mut u8 {
            $crate::room(size)
        }

        /// The agent begins.
        #[no_mangle]
        pub extern "C" fn agent_init() -> i32 {
            AGENT.start()
        }

        /// A message has come.
        ///
        /// # Safety
        /// It is at this place.
        #[no_mangle]
        pub unsafe extern "C" fn handle_message(text: *const u8, length: usize) -> i32 {
            AGENT.handle(text, length)
        }

        /// A timer is due.
        #[no_mangle]
        pub extern "C" fn handle_timer(id: i64) -> i32 {
            AGENT.timer(id)
        }

        /// The agent ends.
        #[no_mangle]
        pub extern "C" fn agent_shutdown() -> i32 {
            AGENT.stop()
        }
    };
    ($agent:ident with state) => {
        $crate::agent!($agent);

        /// Writes place and length of the agent's state.
        ///
        /// # Safety
        /// There is room for eight bytes.
        #[no_mangle]
        pub unsafe extern "C" fn export_state(out: *mut u8) -> i32 {
            AGENT.export(out)
        }

        /// Takes a state over.
        ///
        /// # Safety
        /// It is at this place.
        #[no_mangle]
        pub unsafe extern "C" fn import_state(state: *const u8, length: usize) -> i32 {
            AGENT.import(state, length)
        }
    };
}

/// Room for a text of the host.
#[doc(hidden)]
pub fn room(size: usize) -> *mut u8 {
    let inbox = INBOX.value();
    if inbox.room() > INBOX_BYTES_MAX {
        *inbox = Buffer::new();
    }
    inbox.provide(size)
}

/// What stays between calls.
#[doc(hidden)]
pub struct Kept<T>(UnsafeCell<T>);

// SAFETY: a module has one thread.
unsafe impl<T> Sync for Kept<T> {}

impl<T> Kept<T> {
    /// A value before the first call.
    pub const fn new(value: T) -> Self {
        Self(UnsafeCell::new(value))
    }

    fn value(&self) -> &mut T {
        // SAFETY: the host makes one call after the other, and each asks once for each value.
        unsafe { &mut *self.0.get() }
    }
}

impl<A: Agent> Kept<A> {
    /// See [`Agent::start`].
    pub fn start(&self) -> i32 {
        #[cfg(all(feature = "std", target_arch = "wasm32"))]
        std::panic::set_hook(Box::new(|info| crate::host::abort(&info.to_string())));
        code(self.value().start())
    }

    /// See [`Agent::handle`].
    ///
    /// # Safety
    /// The message is at this place. The host writes UTF-8 only.
    pub unsafe fn handle(&self, text: *const u8, length: usize) -> i32 {
        let message =
            Message::read(core::str::from_utf8_unchecked(core::slice::from_raw_parts(text, length)));
        code(message.and_then(|message| self.value().handle(&message)))
    }

    /// See [`Agent::timer`].
    pub fn timer(&self, id: i64) -> i32 {
        code(self.value().timer(id))
    }

    /// See [`Agent::stop`].
    pub fn stop(&self) -> i32 {
        code(self.value().stop())
    }
}

impl<A: State> Kept<A> {
    /// See [`State::export`].
    ///
    /// # Safety
    /// There is room for eight bytes.
    pub unsafe fn export(&self, out: *mut u8) -> i32 {
        let outbox = OUTBOX.value();
        *outbox = Buffer::new();
        self.value().export(outbox);
        let state = outbox.as_bytes();
        let place = [state.as_ptr() as usize as u32, state.len() as u32].map(u32::to_le_bytes);
        out.cast::<[[u8; 4]; 2]>().write(place);
        0
    }

    /// See [`State::import`].
    ///
    /// # Safety
    /// The state is at this place.
    pub unsafe fn import(&self, state: *const u8, length: usize) -> i32 {
        code(self.value().import(core::slice::from_raw_parts(state, length)))
    }
}

/// What a function of the module answers: 0 is success.
fn code(outcome: Outcome) -> i32 {
    match outcome {
        Ok(()) => 0,
        Err(error) => error as i32,
    }
}
