//! `ringkv feed`: turns the change feed on and off, shows it, and copies it into a stream.

mod copy;
pub(crate) mod link;
pub(crate) mod service;
pub(crate) mod tapping;
pub(crate) mod values;

use crate::local::Screen;
use link::{Failure, Link};
use ringkv_client::ClientConfig;
use ringkv_config::command::FeedTask;
use ringkv_feed::state::{Order, Role};
use serde_json::Value;

/// Returns the exit code.
pub fn run(task: FeedTask, config: ClientConfig, screen: Screen) -> i32 {
    let outcome = match task {
        FeedTask::On { keep, bytes } => {
            let keep_ms = keep.map(|keep| u64::try_from(keep.as_millis()).unwrap_or(u64::MAX));
            turn(&config, Order::On { keep_ms, keep_bytes: bytes }, screen)
        }
        FeedTask::Off => turn(&config, Order::Off, screen),
        FeedTask::Status { json } => status(&config, json, screen),
        FeedTask::Forget { kind, name } => forget(&config, &kind, &name, screen),
        FeedTask::Copy(flags) => {
            return service::until_signal(screen, flags.once, move || service::exit_code(screen, copy::run(&flags, &config, screen)));
        }
    };
    service::exit_code(screen, outcome)
}

fn turn(config: &ClientConfig, order: Order, screen: Screen) -> Result<(), Failure> {
    let mut link = Link::connect(config)?;
    let status = link.order(order)?;
    match status.state.role {
        Role::Off => (screen.say)("the feed is off"),
        Role::Source => {
            (screen.say)(&format!("the feed is on, and has the changes after {}", status.first));
            link.left_out().inspect(|line| (screen.warn)(line));
        }
        role => (screen.say)(&format!("the limits are set; the role of this cluster is {}", role.name())),
    }
    Ok(())
}

fn forget(config: &ClientConfig, kind: &str, name: &str, screen: Screen) -> Result<(), Failure> {
    if !Link::connect(config)?.forget(kind, name)? {
        return Err(Failure::Refused(format!("no {kind} is called {name}; see `ringkv feed status`")));
    }
    (screen.say)(&format!("the {kind} {name} is forgotten, until it reports again"));
    Ok(())
}

fn status(config: &ClientConfig, is_json: bool, screen: Screen) -> Result<(), Failure> {
    let asked = Link::connect(config).and_then(|mut link| Ok((link.status_text()?, link)));
    if let (Err(why), true) = (&asked, is_json) {
        (screen.say)(&crate::shell::failure_as_json(why));
    }
    let (text, link) = asked?;
    let fields = text.lines().filter_map(|line| line.strip_prefix("feed_")?.split_once(':'));
    if is_json {
        (screen.say)(&json_of(fields).to_string());
    } else {
        fields.for_each(|(name, value)| (screen.say)(&format!("{name:<15} {value}")));
    }
    link.left_out().inspect(|line| (screen.warn)(line));
    Ok(())
}

/// The line of a mirror or an archive becomes an object.
fn json_of<'a>(fields: impl Iterator<Item = (&'a str, &'a str)>) -> Value {
    let plain = |(name, value): (&'a str, &str)| {
        let is_text = ["name", "history", "successor"].iter().any(|end| name.ends_with(end));
        (name, value.parse().ok().filter(|_| !is_text).map_or_else(|| value.into(), Value::Number))
    };
    let field = |(name, value): (&'a str, &'a str)| match name.ends_with(|sign: char| sign.is_ascii_digit()) {
        true => (name, value.split(',').filter_map(|pair| pair.split_once('=')).map(plain).collect()),
        false => plain((name, value)),
    };
    fields.map(field).collect()
}
