//! A program that follows all routers: with `WatchRouters` in Pilothouse, and with a watch of a prefix in etcd.
//!
//! It reads only the id of each record, and allocates nothing for it, because it shares the servers' CPU.

use std::io;
use std::net::SocketAddr;
use std::ops::Range;

use prost::Message;
use prost::encoding::{WireType, decode_key, decode_varint};
use tokio::time::{Duration, Instant, timeout};

use crate::call::{PREFIX, System};
use crate::http2::{Connection, headers};
use crate::messages::Header;

const WATCH_ROUTERS: &str = "/pilothouse.admin.v1.Admin/WatchRouters";
const RANGE: &str = "/etcdserverpb.KV/Range";
const WATCH: &str = "/etcdserverpb.Watch/Watch";
/// The first key after all with [`PREFIX`].
const PREFIX_END: &str = "record/";
/// etcd sends a small message for each write, and one system call should read many of them.
const READ_BYTES: usize = 256 << 10;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Message)]
struct PrefixRange {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
    #[prost(uint64, tag = "3")]
    limit: u64,
    #[prost(int64, tag = "4")]
    revision: i64,
}

#[derive(Message)]
struct PrefixWatch {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    range_end: String,
    #[prost(int64, tag = "3")]
    start_revision: i64,
}

#[derive(Message)]
struct PrefixWatchRequest {
    #[prost(message, optional, tag = "1")]
    create_request: Option<PrefixWatch>,
}

pub(crate) struct Consumer {
    system: System,
    connection: Connection,
    stream: u32,
    pub(crate) tally: Tally,
}

/// Which of the expected records have arrived. A repeated record counts once.
pub(crate) struct Tally {
    first: u64,
    has_arrived: Vec<bool>,
    arrived: u64,
    /// How many of them a program may use: in Pilothouse, those before the last cursor. None before the stream is open.
    usable: Option<u64>,
    /// How often Pilothouse has begun to send all records.
    pub(crate) resets: u64,
}

impl Consumer {
    /// Returns when it follows the changes. Pilothouse always sends all records first. etcd does so with a `page`,
    /// which is the number of records in a response, or 0 for all.
    pub(crate) async fn open(
        system: System,
        member: SocketAddr,
        expected: Range<u64>,
        page: Option<u64>,
    ) -> io::Result<Self> {
        let mut tally = Tally::new(expected);
        let path = if system == System::Etcd { RANGE } else { WATCH_ROUTERS };
        let mut connection = Connection::open(member, path).await?;
        connection.reserve(READ_BYTES);
        let stream = if system == System::Etcd {
            let start_revision = match page {
                Some(limit) => list(&mut connection, limit, &mut tally).await? + 1,
                None => 0,
            };
            let create_request = Some(PrefixWatch {
                key: PREFIX.into(),
                range_end: PREFIX_END.into(),
                start_revision,
            });
            connection.headers = headers(&member.to_string(), WATCH);
            connection.call(&PrefixWatchRequest { create_request }.encode_to_vec(), false)
        } else {
            connection.call(&[], true)
        };
        let mut consumer = Self {
            system,
            connection,
            stream,
            tally,
        };
        consumer.wait_for(0).await?;
        Ok(consumer)
    }

    pub(crate) fn records(&self) -> u64 {
        self.tally.usable.unwrap_or_default()
    }

    /// Reads until it has this many of the expected records, and returns that time.
    pub(crate) async fn wait_for(&mut self, records: u64) -> io::Result<Instant> {
        timeout(DELIVERY_TIMEOUT, self.read_until(records))
            .await
            .map_err(|_| io::Error::other(format!("a consumer has only {} of {records} records", self.records())))?
    }

    async fn read_until(&mut self, records: u64) -> io::Result<Instant> {
        while self.tally.usable < Some(records) {
            self.connection.flush().await?;
            let reading = self.connection.read_each(|stream, message| match message {
                _ if stream != self.stream => Ok(()),
                Some(message) if self.system == System::Etcd => self.tally.watch_response(message),
                Some(message) => self.tally.router_changes(message),
                None => Err(io::Error::other("the stream of a consumer has ended")),
            });
            reading.await?;
        }
        Ok(Instant::now())
    }
}

/// Reads all records from etcd at one revision, and returns that revision.
async fn list(connection: &mut Connection, limit: u64, tally: &mut Tally) -> io::Result<i64> {
    let mut request = PrefixRange {
        key: PREFIX.into(),
        range_end: PREFIX_END.into(),
        limit,
        revision: 0,
    };
    loop {
        let stream = connection.call(&request.encode_to_vec(), true);
        let mut has_more = None;
        while has_more.is_none() {
            connection.flush().await?;
            let reading = connection.read_each(|of, message| {
                if let Some(message) = message {
                    has_more = Some(tally.range_response(message, &mut request)?);
                } else if of == stream && has_more.is_none() {
                    return Err(io::Error::other("etcd has refused a range"));
                }
                Ok(())
            });
            reading.await?;
        }
        if has_more == Some(false) {
            return Ok(request.revision);
        }
    }
}

impl Tally {
    fn new(expected: Range<u64>) -> Self {
        Self {
            first: expected.start,
            has_arrived: vec![false; expected.count()],
            arrived: 0,
            usable: None,
            resets: 0,
        }
    }

    fn router_changes(&mut self, mut message: &[u8]) -> io::Result<()> {
        const RESET: u32 = 1;
        const ROUTERS: u32 = 2;
        const CURSOR: u32 = 4;
        let mut has_cursor = false;
        while !message.is_empty() {
            match field(&mut message)? {
                (RESET, _) => self.resets += 1,
                (ROUTERS, entry) => self.add(id(entry)?),
                (CURSOR, _) => has_cursor = true,
                _ => {}
            }
        }
        if has_cursor {
            self.usable = Some(self.arrived);
        }
        Ok(())
    }

    fn watch_response(&mut self, mut message: &[u8]) -> io::Result<()> {
        const CANCELED: u32 = 4;
        const EVENTS: u32 = 11;
        const KEY_VALUE: u32 = 2;
        while !message.is_empty() {
            match field(&mut message)? {
                (CANCELED, _) => return Err(io::Error::other("etcd has canceled a watch")),
                (EVENTS, event) => self.add(id(find(event, KEY_VALUE)?)?),
                _ => {}
            }
        }
        self.usable = Some(self.arrived);
        Ok(())
    }

    /// Returns whether another page follows, and makes `request` ask for that.
    fn range_response(&mut self, mut message: &[u8], request: &mut PrefixRange) -> io::Result<bool> {
        const HEADER: u32 = 1;
        const KEY_VALUES: u32 = 2;
        const MORE: u32 = 3;
        let (mut last, mut has_more) = (&[][..], false);
        while !message.is_empty() {
            match field(&mut message)? {
                (HEADER, header) if request.revision == 0 => request.revision = Header::decode(header)?.revision,
                (KEY_VALUES, entry) => {
                    last = id(entry)?;
                    self.add(last);
                }
                (MORE, _) => has_more = true,
                _ => {}
            }
        }
        request.key = format!("{}\0", String::from_utf8_lossy(last));
        Ok(has_more)
    }

    fn add(&mut self, id: &[u8]) {
        let position = number(id).and_then(|record| record.checked_sub(self.first));
        if let Some(has_arrived) = position.and_then(|position| self.has_arrived.get_mut(position as usize)) {
            self.arrived += u64::from(!*has_arrived);
            *has_arrived = true;
        }
    }
}

/// The reverse of `call::name`.
fn number(id: &[u8]) -> Option<u64> {
    str::from_utf8(id).ok()?.strip_prefix(PREFIX)?.parse().ok()
}

/// It is the first field of both a `RouterEntry` and etcd's `KeyValue`.
fn id(entry: &[u8]) -> io::Result<&[u8]> {
    find(entry, 1)
}

fn find(mut message: &[u8], wanted: u32) -> io::Result<&[u8]> {
    loop {
        let (tag, bytes) = field(&mut message)?;
        if tag == wanted {
            return Ok(bytes);
        }
    }
}

/// Takes the next field from a message, and returns its tag and its bytes. A number or a flag has no bytes. A field
/// with its default value is never sent.
fn field<'a>(message: &mut &'a [u8]) -> io::Result<(u32, &'a [u8])> {
    let (tag, wire_type) = decode_key(message)?;
    let length = match wire_type {
        WireType::Varint => decode_varint(message).map(|_| 0)?,
        WireType::LengthDelimited => decode_varint(message)? as usize,
        _ => return Err(io::Error::other(format!("field {tag} has an unexpected type"))),
    };
    Ok((tag, message.split_off(..length).ok_or(io::ErrorKind::UnexpectedEof)?))
}
