//! The decisions behind the stream `WatchRouters`, with which a *consumer* keeps a copy of the fleet.

mod connections;
mod cursor;
mod journal;

pub use self::connections::ConnectedRouters;
pub use self::cursor::{Cursor, InvalidCursor, Resumption};
pub use self::journal::{CHANGES_PER_PAGE_MAX, JOURNAL_CHANGES_MAX, JournalPage, RouterJournal};
