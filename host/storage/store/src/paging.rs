//! Paging and filter conditions, shared by the listings of every store.
//!
//! A cursor encodes the position of the previous page's last row, so a listing neither loses nor repeats a row that
//! keeps its position. Each store has its own positions and cursor format.

use sprag_core::time::Timestamp;

use crate::error::Error;

/// A request for one page of a listing.
#[derive(Debug, Clone)]
pub struct Page {
    /// The `next` of the previous page. A malformed cursor is refused.
    pub after: Option<String>,
    /// 1 to 1,000; anything else is refused.
    pub limit: u32,
}

impl Default for Page {
    fn default() -> Self {
        Self { after: None, limit: 100 }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Listing<T> {
    pub items: Vec<T>,
    /// `None` on the last page.
    pub next: Option<String>,
}

impl Page {
    /// The validated limit.
    pub fn size(&self) -> Result<usize, Error> {
        match self.limit {
            1..=1_000 => Ok(self.limit as usize),
            other => Err(Error::Invalid(format!("the page size must be 1 to 1000, not {other}"))),
        }
    }

    /// How many rows to read: the extra one shows whether another page follows.
    pub fn rows_to_read(&self) -> Result<i64, Error> {
        self.size().map(|_| i64::from(self.limit) + 1)
    }

    pub fn cursor<'a, T>(&'a self, parse: impl FnOnce(&'a str) -> Option<T>) -> Result<Option<T>, Error> {
        let invalid = |cursor| Error::Invalid(format!("{cursor:?} is not a valid pagination cursor"));
        self.after.as_deref().map(|cursor| parse(cursor).ok_or_else(|| invalid(cursor))).transpose()
    }

    /// The cursor of a listing that is ordered by row id.
    pub fn after_id(&self) -> Result<Option<i64>, Error> {
        self.cursor(|cursor| cursor.parse().ok())
    }

    /// Builds the page from the rows after the cursor, each with its position, in listing order.
    pub fn cut<P, T>(
        &self,
        rows: impl IntoIterator<Item = (P, T)>,
        cursor: impl Fn(&P) -> String,
    ) -> Result<Listing<T>, Error> {
        let mut rows = rows.into_iter();
        let (positions, items): (Vec<P>, Vec<T>) = rows.by_ref().take(self.size()?).unzip();
        Ok(Listing { items, next: rows.next().and(positions.last()).map(cursor) })
    }
}

/// A part of a filter that SQL can decide. Each database renders it in its own dialect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition<'a> {
    /// The named column equals the text, byte for byte.
    Equals(&'static str, &'a str),
    /// The named column starts with the text.
    StartsWith(&'static str, &'a str),
    /// The row's time is this or later.
    Since(Timestamp),
    /// The row's time is before this.
    Before(Timestamp),
}
