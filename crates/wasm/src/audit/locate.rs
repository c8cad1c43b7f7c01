//! Adds the operator and the function to an audit error.
//!
//! The validator often stops at a type or a local variable, which says little about the source code. In that
//! case the error reports the first forbidden operator instead. The error's code is part of a receipt's hash
//! and is never changed here.

use wasmparser::Operator;

use super::names::{method_of, name_of, proposal_of};
use super::{AuditCode, AuditError};
use crate::rules::Rules;
use crate::symbols::Symbols;

pub(super) fn locate(mut error: AuditError, module: &[u8], rules: &Rules) -> AuditError {
    let symbols = Symbols::read(module);
    if error.code == AuditCode::Forbidden && error.operator.is_none() {
        error = first_forbidden(&symbols, rules).unwrap_or(error);
    }
    let function = error.offset.and_then(|offset| {
        let (index, _) = symbols.functions().find(|(_, body)| body.range().contains(&offset))?;
        symbols.describe(index)
    });
    if let Some(function) = function {
        error.message = format!("{}, in {function}", error.message);
    }
    error
}

fn first_forbidden(symbols: &Symbols<'_>, rules: &Rules) -> Option<AuditError> {
    let readers = symbols.functions().filter_map(|(_, body)| body.get_operators_reader().ok());
    let mut operators = readers.flat_map(|reader| reader.into_iter_with_offsets().map_while(Result::ok));
    operators.find_map(|(operator, offset)| {
        let message = format!("the {} feature is not allowed", missing_feature(&operator, rules)?);
        let error = AuditError::new(AuditCode::Forbidden, message).at(offset);
        Some(AuditError { operator: Some(name_of(&operator)), ..error })
    })
}

fn missing_feature(operator: &Operator<'_>, rules: &Rules) -> Option<&'static str> {
    match proposal_of(operator) {
        "mvp" | "sign_extension" | "bulk_memory" | "saturating_float_to_int" => {
            let method = method_of(operator);
            (!rules.floats && (method.contains("f32") || method.contains("f64"))).then_some("floating-point")
        }
        proposal => Some(proposal),
    }
}
