//! Boxes the large futures of each request.

use std::pin::Pin;

/// Like `Box::pin(make())`, but allocates first, so that the compiler can build the future in place instead of copying it.
#[inline]
pub fn boxed<F: Future>(make: impl FnOnce() -> F) -> Pin<Box<F>> {
    Box::into_pin(Box::write(Box::new_uninit(), build(make)))
}

/// A call writes its result straight into the box. If it is inlined, the future is built on the stack and copied.
#[inline(never)]
fn build<F>(make: impl FnOnce() -> F) -> F {
    make()
}
