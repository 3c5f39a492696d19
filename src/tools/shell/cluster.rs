//! `ringkv cluster`. The node writes the reports, as text or as JSON.

use super::{Failure, say};
use ringkv_client::Client;
use ringkv_cluster::topology::words::{AS_JSON, Words, parse};
use ringkv_config::exit;
use serde_json::{Value, json};

/// Sets the exit `code` if a JSON report says no.
pub(super) fn run(client: &mut Client, words: &str, is_json: bool, code: &mut i32) -> Result<String, Failure> {
    // The node judges words that this program does not know.
    let parsed = parse(words).ok();
    let prefix = if is_json && parsed.as_ref().is_some_and(Words::is_report) { AS_JSON } else { "" };
    let request = format!("{prefix}{words}");
    let reply = client.cluster(&request).map_err(say)?;
    if !request.starts_with(AS_JSON) {
        return Ok(if is_json { json!({ "message": reply.trim_end() }).to_string() } else { reply });
    }
    if matches!(parsed, Some(Words::CanStop(_))) && !reply.parse::<Value>().is_ok_and(|verdict| verdict["can_stop"] == true) {
        *code = exit::FAILED;
    }
    Ok(reply)
}
