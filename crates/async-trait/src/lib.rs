//! `#[async_trait]` for the workspace's own traits. Use it as `bowline_runtime::async_trait`.
//!
//! Like the `async-trait` crate, it turns each `async fn` into a method that returns a boxed `Send` future. That crate gives
//! every reference its own lifetime and relates them in a where-clause. Under a where-clause with lifetimes, rustc does not
//! cache its proofs of `Send` (<https://github.com/rust-lang/rust/issues/157595>), and repeats them for every method. Here,
//! the arguments and the future share one lifetime, which needs no clause.
//!
//! The signatures differ from that crate's, so a third party's trait must still be implemented with it.

use proc_macro::TokenStream;
use quote::{format_ident, quote};
use syn::visit_mut::{self, VisitMut};
use syn::{Block, FnArg, ImplItem, Item, Lifetime, Pat, ReturnType, Signature, Stmt, TraitItem, Type};
use syn::{parse_macro_input, parse_quote};

/// Boxes the futures of the async methods in a trait or its implementation.
///
/// A trait whose default methods take `&self` must require `Sync`.
#[proc_macro_attribute]
pub fn async_trait(_: TokenStream, item: TokenStream) -> TokenStream {
    let mut item: Item = parse_macro_input!(item);
    match &mut item {
        Item::Trait(declaration) => {
            for member in &mut declaration.items {
                if let TraitItem::Fn(method) = member {
                    box_method(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for member in &mut implementation.items {
                if let ImplItem::Fn(method) = member {
                    box_method(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            let error = syn::Error::new_spanned(other, "expected a trait or its implementation");
            return error.into_compile_error().into();
        }
    }
    quote!(#item).into()
}

fn box_method(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let lifetime = shared_lifetime(signature);
    let mut output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    ElidedLifetimes(&lifetime).visit_type_mut(&mut output);
    if let Some(body) = body {
        let arguments = signature.inputs.iter_mut().enumerate();
        let moves: Vec<Stmt> =
            arguments.filter_map(|(position, argument)| move_into_future(position, argument)).collect();
        // Nothing tells an async block its type, so the first `return` does. The body's results are then coerced to it.
        *body = parse_quote!({
            ::std::boxed::Box::pin(async move {
                if let ::core::option::Option::Some(output) = ::core::option::Option::None::<#output> {
                    return output;
                }
                #(#moves)*
                let output: #output = #body;
                #[allow(unreachable_code)]
                output
            })
        });
    }
    for argument in &mut signature.inputs {
        ElidedLifetimes(&lifetime).visit_fn_arg_mut(argument);
    }
    signature.output = parse_quote! {
        -> ::core::pin::Pin<::std::boxed::Box<dyn ::core::future::Future<Output = #output> + Send + #lifetime>>
    };
}

/// Returns the method's lifetime parameter, which is added if it has none.
fn shared_lifetime(signature: &mut Signature) -> Lifetime {
    if let Some(declared) = signature.generics.lifetimes().next() {
        return declared.lifetime.clone();
    }
    signature.generics.params.insert(0, parse_quote!('call));
    parse_quote!('call)
}

/// Returns the statement that keeps an owned argument alive until the future ends, as an `async fn` does.
///
/// An async block captures only what it uses, so an unused permit or guard would be dropped before the first poll.
fn move_into_future(position: usize, argument: &mut FnArg) -> Option<Stmt> {
    let FnArg::Typed(argument) = argument else {
        return Some(parse_quote!(let _ = &self;));
    };
    if matches!((&*argument.pat, &*argument.ty), (Pat::Ident(_) | Pat::Wild(_), Type::Reference(_))) {
        return None;
    }
    let name = format_ident!("__argument_{position}");
    Some(match std::mem::replace(&mut *argument.pat, parse_quote!(#name)) {
        Pat::Wild(_) => parse_quote!(let #name = #name;),
        pattern => parse_quote!(let #pattern = #name;),
    })
}

/// Names the lifetimes that a type elides.
struct ElidedLifetimes<'a>(&'a Lifetime);

impl VisitMut for ElidedLifetimes<'_> {
    fn visit_receiver_mut(&mut self, receiver: &mut syn::Receiver) {
        match &mut receiver.kind {
            syn::ReceiverKind::Reference(_, lifetime, _) => *lifetime = Some(self.0.clone()),
            _ => visit_mut::visit_receiver_mut(self, receiver),
        }
    }

    /// The lifetimes behind a reference already outlive it. They stay apart, because `&mut` could not shorten them.
    fn visit_type_reference_mut(&mut self, reference: &mut syn::TypeReference) {
        self.visit_lifetime_mut(reference.lifetime.get_or_insert_with(|| parse_quote!('_)));
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = self.0.clone();
        }
    }

    /// The lifetimes in `Fn(&T)` belong to each call of the closure.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut syn::ParenthesizedGenericArguments) {}
}
