//! Saves the last good addresses of host names, so that a router that starts without a working nameserver still reaches
//! its controllers. The file is a cache, so an unusable one is not set aside, but overwritten.

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use prost::Message;

use super::frame::{FileDefect, FileKind};
use super::record::{SavedRecord, undecodable};
use super::{ADDRESSES, Disk, TEMPORARY, read_record};
use pilothouse_net::Resolver;
use pilothouse_net::resolver::LastGoodAddresses;

/// Shortest time between two writes. Protects the disk if the addresses of a name change constantly.
const WRITE_EVERY: Duration = Duration::from_secs(60);

#[derive(Clone, PartialEq, Message)]
struct AddressesRecord {
    #[prost(message, repeated, tag = "1")]
    names: Vec<NameRecord>,
}

#[derive(Clone, PartialEq, Message)]
struct NameRecord {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, repeated, tag = "2")]
    addresses: Vec<String>,
}

impl SavedRecord for LastGoodAddresses {
    const KIND: FileKind = FileKind::Addresses;

    fn payload(&self) -> Vec<u8> {
        let record = |(name, addresses): (&String, &Vec<IpAddr>)| NameRecord {
            name: name.clone(),
            addresses: addresses.iter().map(ToString::to_string).collect(),
        };
        AddressesRecord {
            names: self.iter().map(record).collect(),
        }
        .encode_to_vec()
    }

    fn from_payload(payload: &[u8]) -> Result<Self, FileDefect> {
        let record = AddressesRecord::decode(payload).map_err(undecodable)?;
        let names = record.names.into_iter().map(|NameRecord { name, addresses }| {
            let addresses: Result<_, _> = addresses.iter().map(|address| address.parse()).collect();
            Ok((name, addresses.map_err(undecodable)?))
        });
        names.collect()
    }
}

/// The file with the last good addresses of host names.
#[derive(Debug, Clone)]
pub struct SavedAddresses {
    /// The data directory, which contains the file.
    pub dir: PathBuf,
    /// File operations in it.
    pub disk: Arc<dyn Disk>,
}

impl SavedAddresses {
    /// Passes the saved addresses to the resolver.
    pub async fn restore(&self, resolver: &Resolver) {
        let Self { dir, disk } = self.clone();
        let read =
            tokio::task::spawn_blocking(move || read_record::<LastGoodAddresses>(&*disk, &dir.join(ADDRESSES))).await;
        match read {
            Ok(Ok(saved)) => resolver.restore(saved.unwrap_or_default()),
            Ok(Err(error)) => {
                tracing::warn!(%error, "the saved addresses of host names are unusable and will be replaced")
            }
            Err(panicked) => std::panic::resume_unwind(panicked.into_panic()),
        }
    }

    /// Saves the resolver's addresses after each change. Never returns while the resolver exists.
    pub async fn follow(self, resolver: Resolver) {
        let mut remembered = resolver.watch_last_good();
        while remembered.changed().await.is_ok() {
            let saved = self.clone();
            let bytes = remembered.borrow_and_update().seal();
            if let Ok(Err(error)) = tokio::task::spawn_blocking(move || saved.write(&bytes)).await {
                tracing::warn!(%error, "cannot save the addresses of host names; will retry after the next change");
            }
            tokio::time::sleep(WRITE_EVERY).await;
        }
    }

    fn write(&self, bytes: &[u8]) -> std::io::Result<()> {
        let temporary = self.dir.join(format!("{ADDRESSES}{TEMPORARY}"));
        self.disk.replace(&self.dir.join(ADDRESSES), &temporary, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_of_saved_addresses() {
        let remembered: LastGoodAddresses = [("ctl.test".to_owned(), vec![IpAddr::from([10, 9, 0, 1])])].into();
        assert_eq!(remembered.payload(), b"\x0a\x14\x0a\x08ctl.test\x12\x0810.9.0.1");
        assert_eq!(LastGoodAddresses::open(&remembered.seal()).unwrap(), remembered);
        assert!(
            LastGoodAddresses::from_payload(b"\x0a\x06\x0a\x01c\x12\x01x").is_err(),
            "x is no address"
        );
    }
}
