//! Tells whether a process that uses no CPU time is still receiving data. Only Linux reports that.

use std::fs;
use std::time::Duration;

use starling_runtime::os::is_portable;

/// A number that grows with the bytes that a process reads from files and pipes. It does not count `recv`.
pub(crate) fn file_bytes(process: u32) -> u64 {
    if is_portable() {
        return 0;
    }
    let counters = fs::read_to_string(format!("/proc/{process}/io")).unwrap_or_default();
    // The first grows when a call returns, and the second already during a long one.
    let values = counters.lines().filter_map(|line| line.strip_prefix("rchar: ").or(line.strip_prefix("read_bytes: ")));
    values.filter_map(|value| value.parse::<u64>().ok()).sum()
}

/// The time since any open TCP connection of a process has received data, if that is known.
#[cfg_attr(not(target_os = "linux"), allow(unused_variables))]
pub(crate) fn tcp_silence(process: u32) -> Option<Duration> {
    #[cfg(target_os = "linux")]
    if !is_portable() {
        return sock_diag::silence(process);
    }
    None
}

/// Lists TCP sockets as `ss --info` does, which needs no privilege. See `sock_diag(7)`.
#[cfg(target_os = "linux")]
mod sock_diag {
    use std::collections::HashSet;
    use std::fs::{self, File};
    use std::io::{self, Read, Write};
    use std::time::Duration;

    use rustix::net::{AddressFamily, SocketFlags, SocketType, netlink, socket_with};

    const SOCK_DIAG_BY_FAMILY: u16 = 20;
    const INET_DIAG_INFO: u16 = 2;
    const TCP_ESTABLISHED: u32 = 1;
    /// The size of `nlmsghdr` with `inet_diag_req_v2`.
    const REQUEST_BYTES: usize = 72;
    /// The kernel sends no larger datagram.
    const REPLY_BYTES_MAX: usize = 32 * 1024;
    /// Offsets in `nlmsghdr` with `inet_diag_msg`.
    const TYPE_OFFSET: usize = 4;
    const INODE_OFFSET: usize = 84;
    const ATTRIBUTES_OFFSET: usize = 88;
    const ATTRIBUTE_HEADER_BYTES: usize = 4;
    const ALIGNMENT: usize = 4;
    /// Offsets in `tcp_info`.
    const LAST_DATA_RECV_OFFSET: usize = 52;
    const BYTES_RECEIVED_OFFSET: usize = 128;

    struct Connection {
        inode: u32,
        silence: Duration,
    }

    pub(super) fn silence(process: u32) -> Option<Duration> {
        let descriptors = fs::read_dir(format!("/proc/{process}/fd")).ok()?;
        let inodes: HashSet<u32> = descriptors.filter_map(|entry| socket_inode(&entry.ok()?)).collect();
        [libc::AF_INET, libc::AF_INET6]
            .into_iter()
            .flat_map(|family| list_connections(family as u8).unwrap_or_default())
            .filter(|connection| inodes.contains(&connection.inode))
            .map(|connection| connection.silence)
            .min()
    }

    fn socket_inode(descriptor: &fs::DirEntry) -> Option<u32> {
        let target = fs::read_link(descriptor.path()).ok()?;
        target.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
    }

    /// The connections of all processes that have received any data.
    fn list_connections(family: u8) -> io::Result<Vec<Connection>> {
        // The kernel has queued the next reply whenever a call returns, so none needs to wait.
        let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
        let socket = socket_with(AddressFamily::NETLINK, SocketType::DGRAM, flags, Some(netlink::SOCK_DIAG))?;
        let mut socket = File::from(socket);
        socket.write_all(&dump_request(family))?;
        let mut connections = Vec::new();
        let mut buffer = vec![0; REPLY_BYTES_MAX];
        loop {
            let length = socket.read(&mut buffer)?;
            let mut rest = &buffer[..length];
            while !rest.is_empty() {
                let Some(message) = take_socket_message(&mut rest) else { return Ok(connections) };
                connections.extend(parse_connection(message));
            }
        }
    }

    fn dump_request(family: u8) -> Vec<u8> {
        let mut request = Vec::with_capacity(REQUEST_BYTES);
        request.extend((REQUEST_BYTES as u32).to_ne_bytes());
        request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
        request.extend(((libc::NLM_F_REQUEST | libc::NLM_F_DUMP) as u16).to_ne_bytes());
        // The sequence number and the sender.
        request.extend([0; 8]);
        let wanted_attributes = 1 << (INET_DIAG_INFO - 1);
        request.extend([family, libc::IPPROTO_TCP as u8, wanted_attributes, 0]);
        request.extend((1_u32 << TCP_ESTABLISHED).to_ne_bytes());
        // Any address matches.
        request.resize(REQUEST_BYTES, 0);
        request
    }

    /// `None` for the message that ends the list, or reports an error.
    fn take_socket_message<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
        let length = u32::from_ne_bytes(field(rest, 0)?) as usize;
        let message = rest.split_off(..length.next_multiple_of(ALIGNMENT))?;
        (u16::from_ne_bytes(field(message, TYPE_OFFSET)?) == SOCK_DIAG_BY_FAMILY).then_some(message)
    }

    fn parse_connection(message: &[u8]) -> Option<Connection> {
        let inode = u32::from_ne_bytes(field(message, INODE_OFFSET)?);
        let info = find_tcp_info(message.get(ATTRIBUTES_OFFSET..)?)?;
        let silent_ms = u32::from_ne_bytes(field(info, LAST_DATA_RECV_OFFSET)?);
        let received_bytes = u64::from_ne_bytes(field(info, BYTES_RECEIVED_OFFSET)?);
        (received_bytes > 0).then(|| Connection { inode, silence: Duration::from_millis(silent_ms.into()) })
    }

    /// Each attribute begins with its length and its type.
    fn find_tcp_info(mut attributes: &[u8]) -> Option<&[u8]> {
        loop {
            let length = usize::from(u16::from_ne_bytes(field(attributes, 0)?));
            let attribute = attributes.split_off(..length.next_multiple_of(ALIGNMENT))?;
            if u16::from_ne_bytes(field(attribute, size_of::<u16>())?) == INET_DIAG_INFO {
                return attribute.get(ATTRIBUTE_HEADER_BYTES..);
            }
        }
    }

    fn field<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
        bytes.get(offset..)?.first_chunk().copied()
    }
}
