//! A method under `#[async_trait]` behaves like the compiler's own `async fn`.

use std::{
    fmt::Display,
    pin::pin,
    sync::mpsc::{Sender, channel},
    task::{Context, Poll, Waker},
};

use sprag_macros::async_trait;

fn finish<T>(future: impl Future<Output = T> + Send) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => panic!("no method here waits"),
    }
}

/// Sends its name when it is dropped.
struct Guard(&'static str, Sender<&'static str>);

impl Drop for Guard {
    fn drop(&mut self) {
        self.1.send(self.0).expect("the receiver outlives the guards");
    }
}

#[async_trait]
trait Holder {
    async fn boxed(self: Box<Self>, ignored: Guard, unused: Guard, pair: (Guard, Guard));
}

#[async_trait]
impl Holder for Guard {
    async fn boxed(self: Box<Self>, _: Guard, _unused: Guard, (used, _): (Guard, Guard)) {
        let _local = Guard("local", used.1.clone());
    }
}

impl Guard {
    async fn native(self: Box<Self>, _: Guard, _unused: Guard, (used, _): (Guard, Guard)) {
        let _local = Guard("local", used.1.clone());
    }
}

fn drop_order<F>(method: impl Fn(Box<Guard>, Guard, Guard, (Guard, Guard)) -> F, runs: bool) -> Vec<&'static str>
where
    F: Future<Output = ()> + Send,
{
    let (sender, dropped) = channel();
    let guard = |name| Guard(name, sender.clone());
    let future = method(Box::new(guard("self")), guard("ignored"), guard("unused"), (guard("used"), guard("rest")));
    assert_eq!(dropped.try_iter().next(), None, "the future holds every argument");
    if runs {
        finish(future);
    } else {
        drop(future);
    }
    dropped.try_iter().collect()
}

#[test]
fn arguments_are_dropped_as_in_a_native_async_fn() {
    for runs in [true, false] {
        assert_eq!(drop_order(Guard::boxed, runs), drop_order(Guard::native, runs), "runs: {runs}");
    }
}

#[async_trait]
trait Words: Sync {
    async fn pop(&self, words: &mut Vec<&str>, fallback: Option<&str>, trim: fn(&str) -> &str) -> Box<dyn Display> {
        let Some(word) = words.pop().or(fallback) else { return Box::new(0) };
        Box::new(trim(word).to_owned())
    }
}

impl Words for () {}

#[test]
fn borrows_end_with_the_call_and_results_are_coerced() {
    let source: &dyn Words = &();
    let mut words = vec![" last "];
    assert_eq!(finish(source.pop(&mut words, None, str::trim)).to_string(), "last");
    assert_eq!(finish(source.pop(&mut words, Some(&1.to_string()), str::trim)).to_string(), "1");
    assert_eq!(finish(source.pop(&mut words, None, str::trim)).to_string(), "0");
}
