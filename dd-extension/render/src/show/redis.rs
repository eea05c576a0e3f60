//! Renders Redis values whose internal representation would be unreadable to a Redis user.

use crdt_core::kernel::NodeRef;
use crdt_core::{Crdt, PayloadError};
use dd_redis_types::hyper_log_log::{RedisHyperLogLog, Registers};
use dd_redis_types::stream::{Found, Id, RedisStreamView};
use dd_redis_types::{Kind, RedisStream};
use serde_json::{Map, Value, json};

use super::{Renderer, number};

impl Renderer {
    /// Renders `node` as a Redis client would read it. Returns `None` if `shape` needs no special
    /// form, or if the value is malformed.
    pub(super) fn redis_value(&mut self, shape: &str, node: NodeRef<'_>) -> Option<Value> {
        if matches!(shape, "counted_register" | "redis_score") {
            Some(self.plain(&dd_redis_types::shown(shape, node)?))
        } else if shape == RedisStream::own_shape().as_str() {
            self.stream(&RedisStream::view(Some(node))).ok()
        } else if shape == RedisHyperLogLog::own_shape().as_str() {
            let registers = Registers::from(RedisHyperLogLog::view(Some(node)));
            Some(json!({ "count": number(registers.count()) }))
        } else {
            None
        }
    }

    /// Renders a stream's groups and entries. If not all entries fit, keeps the newest ones.
    fn stream(&mut self, stream: &RedisStreamView<'_>) -> Result<Value, PayloadError> {
        let mut groups = Vec::new();
        for (name, group) in stream.groups().iter().filter(|(_, group)| group.exists()) {
            if !self.admit() {
                break;
            }
            let position = group.position()?;
            groups.push(json!({
                "name": self.plain(&name),
                "consumers": group.consumers().len(),
                "pending": group.pending().len(),
                "last_delivered_id": position.last().to_string(),
                "lag": stream.entries().unread(&position).count_left(),
            }));
        }
        let mut entries = Vec::new();
        for entry in stream.entries().between(Id::default(), Id::MAX).rev() {
            if !self.admit() {
                break;
            }
            let fields = self.stream_fields(&entry)?;
            entries.push(json!({ "id": entry.id.to_string(), "fields": fields }));
        }
        entries.reverse();
        Ok(json!({
            "length": stream.entries().len(),
            "last_id": stream.end()?.0.to_string(),
            "entries": entries,
            "groups": groups,
        }))
    }

    fn stream_fields(&mut self, entry: &Found<'_>) -> Result<Value, PayloadError> {
        let (fields, mut all) = (entry.fields()?, Map::new());
        for (at, [name, value]) in fields.as_chunks::<2>().0.iter().enumerate() {
            // The first field does not count against the item limit, so that no stream entry is
            // shown empty.
            if at > 0 && !self.admit() {
                break;
            }
            let name = match self.plain(name) {
                Value::String(text) => text,
                other => other.to_string(),
            };
            // Redis allows an entry to repeat a field name, but a JSON object does not.
            self.is_whole &= all.insert(name, self.plain(value)).is_none();
        }
        Ok(all.into())
    }
}
