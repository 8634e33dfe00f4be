//! `#[async_trait]` for Sprag's own traits.
//!
//! The `async-trait` crate gives each borrowed argument its own lifetime and relates them in a `where` clause. Such a
//! clause stops rustc from caching its proofs of `Send` (rust-lang/rust#157595), so every method proves it again for
//! every type that it can reach. That multiplies the compile time of crates with large services. This macro uses one
//! lifetime and no clause.

use proc_macro::TokenStream;
use quote::{ToTokens, format_ident};
use syn::{
    Block, FnArg, ImplItem, Item, Lifetime, ParenthesizedGenericArguments, Pat, PatType, ReceiverKind, ReturnType,
    Signature, Stmt, TraitItem, Type, TypeFnPtr, TypeReference,
    parse::Nothing,
    parse_macro_input, parse_quote,
    visit_mut::{self, VisitMut},
};

/// Makes the `async fn`s of a trait, or of its implementation, callable through `dyn`.
///
/// ```text
/// async fn get(&self, key: &str) -> Value
/// fn get<'call>(&'call self, key: &'call str) -> Pin<Box<dyn Future<Output = Value> + Send + 'call>>
/// ```
///
/// It adds no bounds. A trait with a default method needs the supertrait `Sync` for `&self`, or `Send` for `&mut self`.
/// Implement a dependency's trait with the macro that the dependency uses.
#[proc_macro_attribute]
pub fn async_trait(arguments: TokenStream, item: TokenStream) -> TokenStream {
    parse_macro_input!(arguments as Nothing);
    let mut item = parse_macro_input!(item as Item);
    match &mut item {
        Item::Trait(definition) => {
            for member in &mut definition.items {
                if let TraitItem::Fn(method) = member {
                    box_future(&mut method.sig, method.default.as_mut());
                }
            }
        }
        Item::Impl(implementation) => {
            for member in &mut implementation.items {
                if let ImplItem::Fn(method) = member {
                    box_future(&mut method.sig, Some(&mut method.block));
                }
            }
        }
        other => {
            return syn::Error::new_spanned(other, "expected a trait or an impl block").into_compile_error().into();
        }
    }
    item.into_token_stream().into()
}

/// Rewrites an `async fn` to return its future in a box. Other methods stay as they are.
fn box_future(signature: &mut Signature, body: Option<&mut Block>) {
    if signature.asyncness.take().is_none() {
        return;
    }
    let output: Type = match &signature.output {
        ReturnType::Default => parse_quote!(()),
        ReturnType::Type(_, output) => (**output).clone(),
    };
    for input in &mut signature.inputs {
        BorrowForCall.visit_fn_arg_mut(input);
    }
    signature.generics.params.insert(0, parse_quote!('call));
    signature.output = parse_quote! {
        -> ::std::pin::Pin<::std::boxed::Box<dyn ::std::future::Future<Output = #output> + ::std::marker::Send + 'call>>
    };

    let Some(body) = body else { return };
    let captures = capture_arguments(signature);
    let statements = &body.stmts;
    body.stmts = parse_quote! {
        ::std::boxed::Box::pin(async move {
            // An async block takes its type from its first `return`. Later results are then coerced, as in a function.
            if let ::std::option::Option::Some(__output) = ::std::option::Option::None::<#output> {
                return __output;
            }
            #(#captures)*
            #(#statements)*
        })
    };
}

/// Statements that move every argument into the future. An async block captures only what it uses, so an unused guard
/// would otherwise be dropped before the method has run.
fn capture_arguments(signature: &mut Signature) -> Vec<Stmt> {
    let mut statements = Vec::new();
    for (position, input) in signature.inputs.iter_mut().enumerate() {
        match input {
            FnArg::Receiver(receiver) => {
                let receiver = receiver.self_token;
                statements.push(parse_quote!(let _ = &#receiver;));
            }
            FnArg::Typed(argument) => statements.extend(rebind(argument, position)),
        }
    }
    statements
}

/// Moves an argument's pattern from the signature into the future.
fn rebind(argument: &mut PatType, position: usize) -> Vec<Stmt> {
    let name = format_ident!("__argument{position}");
    let pattern = std::mem::replace(&mut *argument.pat, parse_quote!(#name));
    if matches!(&pattern, Pat::Ident(binding) if binding.by_ref.is_none()) {
        return parse_quote!(let #pattern = #name;);
    }
    // The first binding keeps the parts that the pattern ignores.
    parse_quote! {
        let #name = #name;
        let #pattern = #name;
    }
}

/// Names an argument's outermost elided lifetimes `'call`.
struct BorrowForCall;

impl VisitMut for BorrowForCall {
    fn visit_receiver_kind_mut(&mut self, receiver: &mut ReceiverKind) {
        if let ReceiverKind::Reference(_, lifetime, _) = receiver {
            lifetime.get_or_insert_with(|| parse_quote!('call));
        }
        visit_mut::visit_receiver_kind_mut(self, receiver);
    }

    /// Lifetimes behind a reference outlive it anyway, and behind `&mut` a caller could not shorten them to `'call`.
    fn visit_type_reference_mut(&mut self, reference: &mut TypeReference) {
        self.visit_lifetime_mut(reference.lifetime.get_or_insert_with(|| parse_quote!('call)));
    }

    fn visit_lifetime_mut(&mut self, lifetime: &mut Lifetime) {
        if lifetime.ident == "_" {
            *lifetime = parse_quote!('call);
        }
    }

    /// The lifetimes in `Fn(&T)` belong to each call of that function.
    fn visit_parenthesized_generic_arguments_mut(&mut self, _: &mut ParenthesizedGenericArguments) {}

    /// The same holds for `fn(&T)`.
    fn visit_type_fn_ptr_mut(&mut self, _: &mut TypeFnPtr) {}
}
