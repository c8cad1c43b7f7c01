//! Boxed methods behave like `async fn`s: they borrow their arguments, start at the first poll and own what they are given.
//!
//! The futures here never wait, so the tests poll them without a runtime.

use std::fmt::Display;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bowline_async_trait::async_trait;

struct Permit {
    number: u8,
    _holder: Arc<()>,
}

#[async_trait]
trait Service: Send + Sync {
    async fn count_holders(
        self: Arc<Self>,
        _: Permit,
        _unused: Permit,
        permit: Permit,
        of: &Arc<()>,
    ) -> usize;

    async fn name(&self) -> &str;

    async fn greet(&self, words: &mut Vec<&str>, title: Option<&str>) -> Box<dyn Display + Send> {
        words.push("hello");
        if let Some(title) = title {
            return Box::new(format!("{title} {}", self.name().await));
        }
        Box::new(words.len())
    }
}

struct Named(String);

#[async_trait]
impl Service for Named {
    async fn count_holders(
        self: Arc<Self>,
        _: Permit,
        _unused: Permit,
        permit: Permit,
        of: &Arc<()>,
    ) -> usize {
        Arc::strong_count(of) + usize::from(permit.number)
    }

    async fn name(&self) -> &str {
        &self.0
    }
}

fn ready<T>(future: impl Future<Output = T> + Send) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => output,
        Poll::Pending => unreachable!("no method waits"),
    }
}

#[test]
fn unused_arguments_live_until_the_future_ends() {
    let service: Arc<dyn Service> = Arc::new(Named("node".to_owned()));
    let holder = Arc::new(());
    let permit = || Permit { number: 0, _holder: holder.clone() };
    let future = service.clone().count_holders(permit(), permit(), permit(), &holder);
    assert_eq!(Arc::strong_count(&service), 2);
    assert_eq!(ready(future), 4);
    assert_eq!(Arc::strong_count(&service), 1);
    assert_eq!(Arc::strong_count(&holder), 1);
}

#[test]
fn methods_start_at_the_first_poll_and_release_their_borrows() {
    let service: &dyn Service = &Named("node".to_owned());
    let mut words = Vec::new();
    drop(service.greet(&mut words, None));
    assert_eq!(ready(service.greet(&mut words, None)).to_string(), "1");
    let greeting = ready(service.greet(&mut words, Some(&String::from("the"))));
    assert_eq!(greeting.to_string(), "the node");
    assert_eq!(words, ["hello", "hello"]);
}
