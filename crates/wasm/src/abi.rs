//! A host's interface to guests: functions with names and types, and the values that they exchange.
//!
//! Only integers cross it. A text or a list of bytes crosses as a pointer into the guest's memory and a length.

/// The type of a value that crosses the border.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueType {
    /// 32 bits; also a pointer or a length.
    I32,
    /// 64 bits.
    I64,
}

/// A value that crosses the border.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Value {
    /// 32 bits; also a pointer or a length.
    I32(i32),
    /// 64 bits.
    I64(i64),
}

impl Value {
    /// The type of the value.
    pub fn value_type(self) -> ValueType {
        match self {
            Self::I32(_) => ValueType::I32,
            Self::I64(_) => ValueType::I64,
        }
    }
}

/// A function that the host offers.
#[derive(Debug)]
pub struct HostFunction {
    /// The name under which a module imports it.
    pub name: &'static str,
    /// The types of its parameters.
    pub parameters: &'static [ValueType],
    /// The type of its result, if it has one.
    pub result: Option<ValueType>,
}

/// All functions that a host offers.
#[derive(Debug)]
pub struct Abi {
    /// Names of modules; each function may be imported from each of them.
    pub modules: &'static [&'static str],
    /// The functions. [`Host::call`](crate::Host::call) gets a function's position in this list.
    pub functions: &'static [HostFunction],
}
