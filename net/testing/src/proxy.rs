//! A TCP proxy that a test can redirect, slow down and break.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

/// Returns an address whose connections lead to `target()`.
///
/// Each connection gets a clone of `admit`. It takes the size of each piece that the caller sends, and
/// returns how many bytes pass. If that is not all of them, the connection closes.
pub fn proxy(
    target: impl Fn() -> String + Send + 'static,
    admit: impl FnMut(usize) -> usize + Clone + Send + 'static,
) -> String {
    serve(crate::unused_address(), target, admit, |size| size)
}

/// The same at a given address.
pub fn proxy_at(
    address: &str,
    target: String,
    admit: impl FnMut(usize) -> usize + Clone + Send + 'static,
) {
    serve(address.into(), move || target.clone(), admit, |size| size);
}

/// The same for the pieces that the target sends.
pub fn proxy_replies(
    target: String,
    admit: impl FnMut(usize) -> usize + Clone + Send + 'static,
) -> String {
    serve(crate::unused_address(), move || target.clone(), |size| size, admit)
}

fn serve(
    address: String,
    target: impl Fn() -> String + Send + 'static,
    admit: impl FnMut(usize) -> usize + Clone + Send + 'static,
    admit_reply: impl FnMut(usize) -> usize + Clone + Send + 'static,
) -> String {
    let listener = TcpListener::bind(&address).unwrap();
    thread::spawn(move || {
        for near in listener.incoming().flatten() {
            if let Ok(far) = TcpStream::connect(target()) {
                forward(&near, &far, admit.clone());
                forward(&far, &near, admit_reply.clone());
            }
        }
    });
    address
}

fn forward(
    from: &TcpStream,
    to: &TcpStream,
    mut admit: impl FnMut(usize) -> usize + Send + 'static,
) {
    let (mut from, mut to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
    thread::spawn(move || {
        let _ = to.set_nodelay(true);
        let mut piece = vec![0; 16 << 10];
        while let Ok(size @ 1..) = from.read(&mut piece) {
            let admitted = admit(size);
            if to.write_all(&piece[..admitted]).is_err() || admitted < size {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Both);
    });
}
