//! CLIENT TRACKING, CACHING, TRACKINGINFO and GETREDIR.

use super::messages::be_known;
use super::output::Output;
use super::responder::Carried;
use crate::Redis;
use crate::client::{Client, Keeps, Mode, Topic};
use crate::cores::words::Question;
use ringkv_command::db::{CommandError, Done, SYNTAX};
use ringkv_command::strings::integer;
use ringkv_wire::resp::Args;
use std::rc::Rc;

/// Of one client. They are compared with each other, and with every key that is written.
const PREFIXES_MAX: usize = 1024;
const PREFIXES_BYTES_MAX: usize = 128 * 1024;

/// What CLIENT TRACKING asks for.
#[derive(Debug, Default)]
struct TrackingOptions {
    redirect: Option<u64>,
    is_broadcast: bool,
    named: bool,
    others: bool,
    skips_own: bool,
    prefixes: Vec<Vec<u8>>,
}

impl TrackingOptions {
    /// The words behind ON or OFF.
    fn parse(args: Args<'_>) -> Result<TrackingOptions, CommandError> {
        let (mut asked, mut at) = (TrackingOptions::default(), 3);
        while at < args.len() {
            let value = args.get(at + 1);
            if args.is(at, "redirect") && value.is_some() {
                if asked.redirect.is_some() {
                    return Err("ERR A client can only redirect to a single other client".into());
                }
                asked.redirect = Some(integer(&args[at + 1])?.unsigned_abs()).filter(|id| *id > 0);
                at += 1;
            } else if args.is(at, "prefix") && value.is_some() {
                asked.prefixes.push(args[at + 1].to_vec());
                at += 1;
            } else if args.is(at, "bcast") {
                asked.is_broadcast = true;
            } else if args.is(at, "optin") {
                asked.named = true;
            } else if args.is(at, "optout") {
                asked.others = true;
            } else if args.is(at, "noloop") {
                asked.skips_own = true;
            } else {
                return Err(SYNTAX.into());
            }
            at += 1;
        }
        Ok(asked)
    }

    /// The mode that a client has from now on.
    fn mode(self, old: Option<&Mode>) -> Result<Mode, CommandError> {
        let fail = |text: &str| Err(format!("ERR {text}").into());
        let again = "before disabling tracking for this client, and then re-enabling it with a different mode.";
        let keeps = match (self.named, self.others) {
            _ if !self.is_broadcast && !self.prefixes.is_empty() => return fail("PREFIX option requires BCAST mode to be enabled"),
            _ if old.is_some_and(|old| old.is_broadcast != self.is_broadcast) => {
                return fail(&format!("You can't switch BCAST mode on/off {again}"));
            }
            (true, _) | (_, true) if self.is_broadcast => return fail("OPTIN and OPTOUT are not compatible with BCAST"),
            (true, true) => return fail("You can't specify both OPTIN mode and OPTOUT mode"),
            (true, _) => Keeps::Named,
            (_, true) => Keeps::Others,
            _ => Keeps::All,
        };
        let had = old.map_or(Keeps::All, |old| old.keeps);
        if keeps != had && keeps != Keeps::All && had != Keeps::All {
            return fail(&format!("You can't switch OPTIN/OPTOUT mode {again}"));
        }
        let mut prefixes = old.map(|old| old.prefixes.clone()).unwrap_or_default();
        let bytes: usize = prefixes.iter().chain(&self.prefixes).map(Vec::len).sum();
        if prefixes.len() + self.prefixes.len() > PREFIXES_MAX || bytes > PREFIXES_BYTES_MAX {
            return fail(&format!("a client may have {PREFIXES_MAX} prefixes, of {PREFIXES_BYTES_MAX} bytes together"));
        }
        let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
        for (at, prefix) in self.prefixes.iter().enumerate() {
            let shown = prefix.escape_ascii();
            let end = "Prefixes for a single client must not overlap.";
            if let Some(other) = prefixes.iter().find(|other| overlap(other, prefix)) {
                return fail(&format!("Prefix '{shown}' overlaps with an existing prefix '{}'. {end}", other.escape_ascii()));
            }
            if let Some(other) = self.prefixes[at + 1..].iter().find(|other| overlap(other, prefix)) {
                return fail(&format!("Prefix '{shown}' overlaps with another provided prefix '{}'. {end}", other.escape_ascii()));
            }
        }
        if self.is_broadcast && self.prefixes.is_empty() {
            prefixes.insert(Vec::new());
        }
        prefixes.extend(self.prefixes);
        let redirect = self.redirect.unwrap_or(0);
        Ok(Mode { redirect, is_broadcast: self.is_broadcast, keeps, skips_own: self.skips_own, prefixes, ..Mode::default() })
    }
}

/// CLIENT TRACKING.
pub(super) async fn tracking(redis: &Rc<Redis>, client: &Rc<Client>, output: &mut Output, args: Args<'_>) -> Carried {
    let asked = match TrackingOptions::parse(args) {
        Ok(asked) => asked,
        Err(stop) => return say_stop(output, stop),
    };
    if let Some(id) = asked.redirect
        && redis.ask_everybody(Question::Target(id)).await?.count == 0
    {
        output.answer().error("ERR The client ID you want redirect to does not exist");
        return Ok(());
    }
    if args.is(2, "off") {
        stop_tracking(redis, client);
    } else if args.is(2, "on") {
        let old = client.about.borrow().tracking.clone();
        match asked.mode(old.as_ref()) {
            Ok(mode) => {
                mode.prefixes.iter().for_each(|prefix| redis.channels.listen_to(client, Topic::Prefix, prefix));
                client.about.borrow_mut().tracking = Some(mode);
                client.conn.set_listening(true);
                redis.tracking.set_caching(client.about.borrow().id, true);
                be_known(redis).await;
            }
            Err(stop) => return say_stop(output, stop),
        }
    } else {
        return say_stop(output, SYNTAX.into());
    }
    output.answer().ok();
    Ok(())
}

fn say_stop(output: &mut Output, stop: CommandError) -> Carried {
    if let CommandError::Reply(text) = stop {
        output.answer().error(&text);
    }
    Ok(())
}

pub(super) fn stop_tracking(redis: &Rc<Redis>, client: &Rc<Client>) {
    let mode = client.about.borrow_mut().tracking.take().unwrap_or_default();
    mode.prefixes.iter().for_each(|prefix| redis.channels.stop_listening(client, Topic::Prefix, prefix));
    client.names_kept.set(false);
    redis.tracking.set_caching(client.about.borrow().id, false);
}

/// CLIENT CACHING: about the next command, or transaction.
pub(super) fn caching(client: &Rc<Client>, output: &mut Output, args: Args<'_>) -> Done {
    let keeps = client.about.borrow().tracking.as_ref().map(|mode| mode.keeps);
    let Some(keeps) = keeps else {
        return Err("ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled".into());
    };
    if args.is(2, "yes") && keeps != Keeps::Named {
        return Err("ERR CLIENT CACHING YES is only valid when tracking is enabled in OPTIN mode.".into());
    } else if args.is(2, "no") && keeps != Keeps::Others {
        return Err("ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.".into());
    } else if args.is(2, "yes") || args.is(2, "no") {
        client.names_kept.set(true);
    } else {
        return Err(SYNTAX.into());
    }
    output.answer().ok();
    Ok(())
}

/// CLIENT TRACKINGINFO.
pub(super) fn tracking_info(client: &Rc<Client>, output: &mut Output) {
    let (mode, is_named) = (client.about.borrow().tracking.clone(), client.names_kept.get());
    let is_on = mode.is_some();
    let mode = mode.unwrap_or_default();
    let flags = [
        (if is_on { "on" } else { "off" }, true),
        ("bcast", mode.is_broadcast),
        ("optin", mode.keeps == Keeps::Named),
        ("caching-yes", mode.keeps == Keeps::Named && is_named),
        ("optout", mode.keeps == Keeps::Others),
        ("caching-no", mode.keeps == Keeps::Others && is_named),
        ("noloop", mode.skips_own),
        ("broken_redirect", mode.is_broken),
    ];
    let flags: Vec<&str> = flags.into_iter().filter(|(_, is_so)| *is_so).map(|(flag, _)| flag).collect();
    let mut answer = output.answer();
    answer.map(3);
    answer.bulk(b"flags");
    answer.set(flags.len());
    flags.iter().for_each(|flag| answer.bulk(flag.as_bytes()));
    answer.bulk(b"redirect");
    answer.int(if is_on { mode.redirect as i64 } else { -1 });
    answer.bulk(b"prefixes");
    answer.array(mode.prefixes.len());
    mode.prefixes.iter().for_each(|prefix| answer.bulk(prefix));
}

/// CLIENT GETREDIR.
pub(super) fn redirection(client: &Rc<Client>, output: &mut Output) {
    let redirect = client.about.borrow().tracking.as_ref().map_or(-1, |mode| mode.redirect as i64);
    output.answer().int(redirect);
}
