//! The Unix socket between an agent and its successor. A frame starts with its length in four bytes, big-endian, and
//! then has the message. The frame's descriptors travel with its first bytes.
//!
//! In an upgrade, the old process (the predecessor) passes its listeners and connections over this socket to the new
//! process (the successor). The parent module shows the order of the frames.

use std::io::{self, ErrorKind, IoSlice, IoSliceMut, Read as _, Write as _};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::Duration;

use prost::{Enumeration, Message};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, ReturnFlags, SendAncillaryBuffer, SendAncillaryMessage,
    SendFlags, recvmsg, sendmsg,
};

use pilothouse_balancer_forwarder::parked::{Parked, Socket};
use pilothouse_proto::router::Verdicts;

/// Most sockets in a frame. Each has up to two descriptors, and Linux passes 253 at once.
const SOCKETS_PER_FRAME: usize = 125;
const CONTROL_BYTES: usize = rustix::cmsg_space!(ScmRights(2 * SOCKETS_PER_FRAME));
/// A frame has room for the unsent bytes of all its sockets.
const FRAME_BYTES_MAX: usize = 32 << 20;

/// The steps of a handover, in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Enumeration)]
pub(super) enum Step {
    /// From the successor, at any time; `text` says why.
    Failed = 0,
    /// From the successor, which has read its configuration; `text` is its router id and data directory.
    Ready = 1,
    /// From the predecessor, which has unlocked the data directory.
    Released = 2,
    /// From the successor, which runs without forwarders.
    Started = 3,
    /// From the predecessor: a batch of sockets, with their descriptors.
    Sockets = 4,
    /// From the predecessor: no more sockets follow.
    Complete = 5,
    /// From the successor. Once it has written this, the sockets are its own.
    Taken = 6,
}

#[derive(Clone, PartialEq, Message)]
pub(super) struct Frame {
    #[prost(enumeration = "Step", tag = "1")]
    pub(super) step: i32,
    #[prost(string, tag = "2")]
    pub(super) text: String,
    /// With `Ready`: the newest handover format that the successor reads.
    #[prost(uint32, tag = "3")]
    pub(super) format: u32,
    /// With `Ready`: the successor's release.
    #[prost(string, tag = "4")]
    pub(super) version: String,
    /// With `Released`: about how many descriptors will follow.
    #[prost(uint32, tag = "5")]
    pub(super) descriptors: u32,
    #[prost(message, repeated, tag = "6")]
    pub(super) sockets: Vec<Socket>,
    /// With `Complete`: the results of health checks that the forwarders had; `None` if they had none.
    #[prost(message, optional, tag = "7")]
    pub(super) verdicts: Option<Verdicts>,
    /// With `Ready`: the successor's process id.
    #[prost(uint32, tag = "8")]
    pub(super) pid: u32,
}

impl From<Step> for Frame {
    fn from(step: Step) -> Self {
        Self {
            step: step.into(),
            ..Self::default()
        }
    }
}

/// The socket between the two processes. Its methods block.
#[derive(Debug)]
pub(super) struct Channel(pub(super) UnixStream);

impl Channel {
    /// Limits each read and write from now on.
    pub(super) fn within(&self, timeout: Duration) -> io::Result<&Self> {
        self.0.set_read_timeout(Some(timeout))?;
        self.0.set_write_timeout(Some(timeout))?;
        Ok(self)
    }

    pub(super) fn send(&self, frame: &Frame, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let body = frame.encode_to_vec();
        let length = u32::try_from(body.len()).map_err(io::Error::other)?.to_be_bytes();
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(descriptors));
        // One call sends it, so that a short frame arrives whole or not at all.
        let parts = [IoSlice::new(&length), IoSlice::new(&body)];
        let sent = rustix::io::retry_on_intr(|| sendmsg(&self.0, &parts, &mut control, SendFlags::NOSIGNAL))?;
        let body_sent = sent.checked_sub(length.len()).ok_or(ErrorKind::WriteZero)?;
        (&self.0).write_all(&body[body_sent..])
    }

    fn receive(&self) -> io::Result<(Frame, Vec<OwnedFd>)> {
        let mut length = [0; 4];
        let mut space = [MaybeUninit::uninit(); CONTROL_BYTES];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let receive = || {
            recvmsg(
                &self.0,
                &mut [IoSliceMut::new(&mut length)],
                &mut control,
                RecvFlags::CMSG_CLOEXEC,
            )
        };
        let received = rustix::io::retry_on_intr(receive)?;
        (&self.0).read_exact(&mut length[received.bytes..])?;
        let length = u32::from_be_bytes(length) as usize;
        if received.flags.contains(ReturnFlags::CTRUNC) {
            return Err(io::Error::other(
                "its limit of open files is too low for the connections",
            ));
        } else if length > FRAME_BYTES_MAX {
            return Err(io::Error::other("it does not speak the protocol of a handover"));
        }
        let mut body = vec![0; length];
        (&self.0).read_exact(&mut body)?;
        let mut descriptors = Vec::new();
        for message in control.drain() {
            if let RecvAncillaryMessage::ScmRights(received_descriptors) = message {
                descriptors.extend(received_descriptors);
            }
        }
        Ok((Frame::decode(&body[..])?, descriptors))
    }

    /// Receives the next frame, which must be of this step. Any other frame, usually `Failed`, becomes an error of the
    /// kind `Other` with that frame's text.
    pub(super) fn expect(&self, step: Step) -> io::Result<Frame> {
        match self.receive()? {
            (frame, _) if frame.step() == step => Ok(frame),
            (frame, _) => Err(io::Error::other(frame.text)),
        }
    }

    /// Sends the sockets, and then the verdicts. The sender keeps its own descriptors.
    pub(super) fn send_sockets(&self, parked: &Parked) -> io::Result<()> {
        for batch in parked.sockets.chunks(SOCKETS_PER_FRAME) {
            let frame = Frame {
                sockets: batch.iter().map(|(socket, _)| socket.clone()).collect(),
                ..Step::Sockets.into()
            };
            let descriptors = batch.iter().flat_map(|(_, descriptors)| descriptors);
            self.send(&frame, &Vec::from_iter(descriptors.map(OwnedFd::as_fd)))?;
        }
        let last = Frame {
            verdicts: parked.verdicts.clone(),
            ..Step::Complete.into()
        };
        self.send(&last, &[])
    }

    pub(super) fn receive_sockets(&self) -> io::Result<Parked> {
        let mut sockets = Vec::new();
        loop {
            let (frame, descriptors) = self.receive()?;
            if frame.step() == Step::Complete {
                let verdicts = frame.verdicts;
                return Ok(Parked { sockets, verdicts });
            }
            let mut descriptors = descriptors.into_iter();
            for socket in frame.sockets {
                let its_descriptors = descriptors.by_ref().take(socket.descriptors as usize).collect();
                sockets.push((socket, its_descriptors));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use pilothouse_balancer_forwarder::parked::{Connection, Direction, Listener};

    #[test]
    fn the_format_never_changes() {
        let connection = Connection {
            address: "h:1".into(),
            controller: 2,
            controller_name: "c".into(),
            peer: "p".into(),
            up: Direction {
                unsent: b"up".into(),
                read_bytes: 3,
                is_done: true,
                broke_after_end: Some(false),
            },
            down: Direction::default(),
            awaits_server: true,
        };
        let socket = Socket {
            listen: "l".into(),
            service: "s".into(),
            grace_ms: 4,
            descriptors: 2,
            listener: Some(Listener { is_shared: true }),
            connection: Some(connection),
        };
        let frame = Frame {
            step: Step::Sockets.into(),
            text: "t".into(),
            format: 1,
            version: "v".into(),
            descriptors: 5,
            sockets: vec![socket],
            verdicts: Some(Verdicts::default()),
            pid: 6,
        };
        let golden = b"\0\0\0\x3f\x08\x04\x12\x01t\x18\x01\x22\x01v\x28\x05\x32\x2d\x0a\x01l\x12\x01s\x18\x04\x20\x02\x2a\x02\x08\x01\
            \x32\x1d\x0a\x03h:1\x10\x02\x1a\x01c\x22\x01p\x2a\x0a\x0a\x02up\x10\x03\x18\x01\x20\x00\x32\x00\x38\x01\x3a\x00\x40\x06";
        let (near, mut far) = UnixStream::pair().unwrap();
        far.write_all(golden).unwrap();
        let near = Channel(near);
        assert_eq!(near.expect(Step::Sockets).unwrap(), frame);
        near.send(&frame, &[]).unwrap();
        drop(near);
        let mut sent = Vec::new();
        far.read_to_end(&mut sent).unwrap();
        assert_eq!(sent.escape_ascii().to_string(), golden.escape_ascii().to_string());
    }
}
