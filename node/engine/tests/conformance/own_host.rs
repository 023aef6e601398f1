//! A host for one test: network and mount namespaces in which it may change the firewall, the resolver and the tools.

use std::net::{Ipv4Addr, UdpSocket};

use nix::sched::{CloneFlags, unshare};

use crate::stand_in::shell;

/// Runs `test` on a new host, which `script` has set up. It does not forward packets, and has only a loopback device.
pub(crate) fn on_own_host(script: &str, test: impl AsyncFnOnce() + Send) {
    let run = || {
        // Namespaces belong to a thread, and to the threads and processes that it starts.
        unshare(CloneFlags::CLONE_NEWNET | CloneFlags::CLONE_NEWNS).unwrap();
        shell("mount --make-rprivate /; ip link set lo up; echo 0 >/proc/sys/net/ipv4/ip_forward");
        // Otherwise the real host's firewalld would get the requests.
        shell("if found=$(command -v firewall-cmd); then mount --bind /bin/false \"$found\"; fi");
        shell(script);
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(test());
    };
    std::thread::scope(|scope| scope.spawn(run).join())
        .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
}

/// A command that replaces a file on this host only.
pub(crate) fn replacing(file: &str, text: &str) -> String {
    format!("t=$(mktemp); printf '{text}' >$t; chmod 644 $t; mount --bind $t {file}; rm $t\n")
}

/// What Muster may change on a host.
pub(crate) fn settings() -> String {
    shell(
        "nft -s list ruleset 2>/dev/null; ip -brief link | cut -d' ' -f1 | cut -d@ -f1; \
         cd /proc/sys/net/ipv4; cat ip_forward conf/all/accept_redirects",
    )
}

/// A name server that has this IPv4 address for every name.
pub(crate) fn serve_names(socket: UdpSocket, address: Ipv4Addr) {
    socket.set_read_timeout(Some(muster_testing::wait::DEADLINE)).unwrap();
    std::thread::spawn(move || {
        let mut buffer = [0; 512];
        while let Ok((length, client)) = socket.recv_from(&mut buffer) {
            let end = 12 + buffer[12..length].iter().position(|byte| *byte == 0).unwrap() + 5;
            let is_for_ipv4 = buffer[end - 3] == 1;
            let header = [0x81, 0x80, 0, 1, 0, u8::from(is_for_ipv4), 0, 0, 0, 0];
            let record = [&[0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 0, 0, 4][..], &address.octets()].concat();
            let record = if is_for_ipv4 { &record[..] } else { &[] };
            socket.send_to(&[&buffer[..2], &header, &buffer[12..end], record].concat(), client).unwrap();
        }
    });
}
