//! The key-value store.

use bytes::Bytes;
use http::Method;
use lictor_api::types::Entry;

use crate::client::Request;
use crate::error::Result;
use crate::query::{Query, first_or_missing, list_or_missing};
use crate::transport::BoxFuture;

group! {
    /// The endpoints below `/v1/kv`.
    ///
    /// A key must not start with a slash or have an empty, `.` or `..` segment, because the agent redirects such paths.
    /// A transaction can address any key.
    ///
    /// ```no_run
    /// # async fn example(client: lictor_client::Client) -> lictor_client::Result<()> {
    /// client.kv().put("color", "red").await?;
    /// let entry = client.kv().get("color").await?.expect("the key exists");
    /// let swapped = client.kv().put("color", "blue").cas(entry.modify_index).await?;
    /// # Ok(())
    /// # }
    /// ```
    Kv, kv
}

impl Kv<'_> {
    /// Reads one key.
    pub fn get(self, key: &str) -> Query<Option<Entry>> {
        self.0.query_with(format!("kv/{key}"), first_or_missing)
    }

    /// Reads all entries whose key starts with `prefix`, sorted by key.
    pub fn list(self, prefix: &str) -> Query<Vec<Entry>> {
        self.0.query_with(format!("kv/{prefix}"), list_or_missing).param("recurse", "")
    }

    /// Lists the keys that start with `prefix`. A non-empty `separator` cuts each key after its next occurrence.
    pub fn keys(self, prefix: &str, separator: &str) -> Query<Vec<String>> {
        self.0.query_with(format!("kv/{prefix}"), list_or_missing).param("keys", "").param("separator", separator)
    }

    /// Writes a key.
    pub fn put(self, key: &str, value: impl AsRef<[u8]>) -> Put {
        Put(self.0.put(format!("kv/{key}")).body(Bytes::copy_from_slice(value.as_ref())))
    }

    /// Deletes a key. Deleting a missing key succeeds.
    pub fn delete(self, key: &str) -> Delete {
        Delete(self.0.request(Method::DELETE, format!("kv/{key}")))
    }

    /// Deletes all keys that start with `prefix`. An empty prefix deletes every key.
    pub async fn delete_tree(self, prefix: &str) -> Result<bool> {
        self.delete(prefix).0.param("recurse", "").decoded().await
    }
}

/// A write that has not been sent. Awaiting it returns whether the write was applied, which is always true without a
/// condition.
#[derive(Clone, Debug)]
#[must_use = "a write does nothing until it is awaited"]
pub struct Put(Request);

impl Put {
    /// Stores a number with the value.
    pub fn flags(self, flags: u64) -> Self {
        if flags == 0 { self } else { Self(self.0.param("flags", flags)) }
    }

    /// Writes only if the key has this `modify_index`. With 0, writes only if the key does not exist.
    pub fn cas(self, modify_index: u64) -> Self {
        Self(self.0.param("cas", modify_index))
    }

    /// Writes only if `session` can acquire the key's lock, and acquires it.
    pub fn acquire(self, session: &str) -> Self {
        Self(self.0.param("acquire", session))
    }

    /// Writes only if `session` holds the key's lock, and releases it.
    pub fn release(self, session: &str) -> Self {
        Self(self.0.param("release", session))
    }
}

impl IntoFuture for Put {
    type Output = Result<bool>;
    type IntoFuture = BoxFuture<'static, Result<bool>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.decoded())
    }
}

/// A deletion that has not been sent. Awaiting it returns whether the deletion was applied.
#[derive(Clone, Debug)]
#[must_use = "a deletion does nothing until it is awaited"]
pub struct Delete(Request);

impl Delete {
    /// Deletes only if the key has this `modify_index`.
    pub fn cas(self, modify_index: u64) -> Self {
        Self(self.0.param("cas", modify_index))
    }
}

impl IntoFuture for Delete {
    type Output = Result<bool>;
    type IntoFuture = BoxFuture<'static, Result<bool>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.decoded())
    }
}
