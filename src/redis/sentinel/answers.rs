//! SENTINEL, ROLE and INFO on the Sentinel port. Fields and errors are those of Redis Sentinel, because libraries parse them.

use super::{Instance, View};
use crate::Redis;
use crate::client::Client;
use crate::routing::slot_map::run_id;
use crate::server::{cut, unknown_word};
use ringkv_cluster::groups::lease::GRANTED;
use ringkv_command::REDIS_VERSION;
use ringkv_command::db::Done;
use ringkv_wire::resp::{Answer, Args};

const NO_SUCH_MASTER: &str = "ERR No such master with that name";
/// The subcommands that are answered, each with its number of words.
pub const SUBCOMMANDS: [(&str, usize); 10] = [
    ("get-master-addr-by-name", 3),
    ("masters", 2),
    ("master", 3),
    ("replicas", 3),
    ("slaves", 3),
    ("sentinels", 3),
    ("ckquorum", 3),
    ("failover", 3),
    ("myid", 2),
    ("help", 2),
];
/// Subcommands that configure a Sentinel.
const NOT_NEEDED: [&str; 6] = ["monitor", "remove", "set", "reset", "config", "flushconfig"];

type Fields = Vec<(&'static str, String)>;

/// Answers one client from one `View`.
pub(crate) struct Sentinel<'a> {
    redis: &'a Redis,
    name: &'a str,
    view: View,
}

impl<'a> Sentinel<'a> {
    pub(crate) fn new(redis: &'a Redis, client: &Client) -> Sentinel<'a> {
        let view = View::of(redis, client.about.borrow().address.ip());
        Sentinel { redis, name: &redis.common.node.redis().sentinel.name, view }
    }

    /// Whether this node knows where clients are served.
    pub(crate) fn has_master(&self) -> bool {
        self.view.master.is_ok()
    }

    /// SENTINEL. The caller has checked the right to FAILOVER.
    pub(crate) async fn command(&self, args: Args<'_>, out: &mut Answer<'_>) -> Done {
        if args.len() < 2 {
            return Err("ERR wrong number of arguments for 'sentinel' command".into());
        }
        if NOT_NEEDED.iter().any(|word| args.is(1, word)) {
            return Err(format!("ERR SENTINEL {} is not needed here: the nodes watch each other by themselves", cut(&args[1])).into());
        }
        let (word, len) = SUBCOMMANDS.into_iter().find(|(word, _)| args.is(1, word)).ok_or_else(|| unknown_word(args))?;
        if args.len() != len {
            return Err(format!("ERR wrong number of arguments for 'sentinel|{word}' command").into());
        }
        let is_ours = args.get(2).is_none_or(|name| name == self.name.as_bytes());
        match word {
            "get-master-addr-by-name" if !is_ours => out.null_array(),
            _ if !is_ours => return Err(NO_SUCH_MASTER.into()),
            "get-master-addr-by-name" => {
                let master = self.name_master()?;
                put_words(&[&master.host, &master.redis.to_string()], out);
            }
            "masters" => put_all(&[self.master_fields(self.name_master()?)], out),
            "master" => put_fields(&self.master_fields(self.name_master()?), out),
            "replicas" | "slaves" => out.array(0),
            "sentinels" => put_all(&self.view.sentinels().map(|it| self.sentinel_fields(it)).collect::<Vec<_>>(), out),
            "ckquorum" => {
                let usable = format!("{} usable Sentinels.", self.view.usable);
                let refusal = |why: &str| format!("NOQUORUM {usable} Not enough for a failover: {why}");
                self.view.master.as_ref().map_err(|why| refusal(why))?;
                if self.view.usable < self.view.quorum {
                    return Err(refusal("only some partitions are served").into());
                }
                out.status(&format!("OK {usable} Quorum and failover authorization can be reached"));
            }
            "failover" => {
                self.fail_over().await?;
                out.ok();
            }
            "myid" => out.bulk(run_id(self.redis, self.view.me.node).as_bytes()),
            _ => {
                out.array(SUBCOMMANDS.len());
                for (word, len) in SUBCOMMANDS {
                    out.status(&format!("{}{}", word.to_ascii_uppercase(), if len == 3 { " <master-name>" } else { "" }));
                }
            }
        }
        Ok(())
    }

    pub(crate) fn role(&self, out: &mut Answer<'_>) {
        out.array(2);
        out.bulk(b"sentinel");
        put_words(&[self.name], out);
    }

    pub(crate) fn info(&self, args: Args<'_>, out: &mut Answer<'_>) {
        let (view, redis) = (&self.view, &self.redis);
        let seconds = redis.common.io.wall_ms().saturating_sub(redis.started_ms) / 1000;
        let server = format!(
            "# Server\r\nredis_version:{REDIS_VERSION}\r\nredis_mode:sentinel\r\nrun_id:{}\r\ntcp_port:{}\r\n\
             uptime_in_seconds:{seconds}\r\n",
            run_id(self.redis, view.me.node),
            redis.common.node.redis().sentinel.port()
        );
        let (status, address) = match &view.master {
            Ok(master) => ("ok", format!("{}:{}", master.host, master.redis)),
            Err(_) => ("odown", ":0".to_owned()),
        };
        let sentinel = format!(
            "# Sentinel\r\nsentinel_masters:1\r\nsentinel_tilt:0\r\nsentinel_tilt_since_seconds:-1\r\nsentinel_running_scripts:0\r\n\
             sentinel_scripts_queue_length:0\r\nsentinel_simulate_failure_flags:0\r\n\
             master0:name={},status={status},address={address},slaves=0,sentinels={}\r\n",
            self.name,
            view.sentinels().count() + 1
        );
        let is_asked =
            |name| args.len() == 1 || (1..args.len()).any(|at| [name, "all", "default", "everything"].iter().any(|it| args.is(at, it)));
        let sections = [("server", server), ("sentinel", sentinel)].into_iter().filter(|(name, _)| is_asked(*name));
        out.text(&sections.map(|(_, text)| text).collect::<Vec<_>>().join("\r\n"));
    }

    /// The master, for a client that will connect to it.
    fn name_master(&self) -> Result<&Instance, String> {
        if self.view.leader.is_none() {
            self.redis.port.is_stand_in.set(true);
        }
        self.view.master.as_ref().map_err(|why| format!("MASTERDOWN {why}"))
    }

    /// Asks the leader to hand over. Subscribers hear `+switch-master` when that is done.
    async fn fail_over(&self) -> Done {
        let leader = self.view.leader.ok_or("INPROG Failover already in progress")?;
        let Some(watcher) = self.redis.first_watcher().filter(|_| self.view.usable > 1) else {
            return Err("NOGOODSLAVE No suitable replica to promote".into());
        };
        if watcher.routing().is_some_and(|routing| !routing.maps.is_empty()) {
            return Err("NOGOODSLAVE Every node leads a part of the keys. A node hands its part over when it is stopped".into());
        }
        if !self.redis.node().ask_to_hand_over(leader).await {
            return Err(format!("ERR node {leader}, which leads, does not answer").into());
        }
        Ok(())
    }

    /// The fields that every kind of instance has.
    fn fields(&self, it: &Instance, name: String, port: u16, kind: &str) -> Fields {
        let flags = if it.is_up { kind.to_owned() } else { format!("s_down,{kind},disconnected") };
        let mut fields = vec![("name", name), ("ip", it.host.clone()), ("port", port.to_string())];
        fields.extend([("runid", run_id(self.redis, it.node)), ("flags", flags), ("link-refcount", "1".to_owned())]);
        fields.extend(zeros(&["link-pending-commands", "last-ping-sent", "last-ok-ping-reply", "last-ping-reply"]));
        fields.push(("down-after-milliseconds", GRANTED.as_millis().to_string()));
        fields
    }

    fn master_fields(&self, master: &Instance) -> Fields {
        let mut fields = self.fields(master, self.name.to_owned(), master.redis, "master");
        fields.extend(zeros(&["info-refresh", "role-reported-time"]));
        fields.extend([
            ("role-reported", "master".to_owned()),
            ("config-epoch", self.view.term.to_string()),
            ("num-slaves", "0".to_owned()),
            ("num-other-sentinels", self.view.sentinels().count().to_string()),
            ("quorum", self.view.quorum.to_string()),
            ("failover-timeout", (2 * GRANTED).as_millis().to_string()),
            ("parallel-syncs", "1".to_owned()),
        ]);
        fields
    }

    fn sentinel_fields(&self, it: &Instance) -> Fields {
        let mut fields = self.fields(it, run_id(self.redis, it.node), it.sentinel, "sentinel");
        fields.extend(zeros(&["last-hello-message", "voted-leader-epoch"]));
        fields.push(("voted-leader", "?".to_owned()));
        fields
    }
}

/// Fields that libraries expect, and that have no meaning here.
fn zeros(names: &'static [&'static str]) -> impl Iterator<Item = (&'static str, String)> {
    names.iter().map(|name| (*name, "0".to_owned()))
}

fn put_words(words: &[&str], out: &mut Answer<'_>) {
    out.array(words.len());
    words.iter().for_each(|word| out.bulk(word.as_bytes()));
}

fn put_fields(fields: &Fields, out: &mut Answer<'_>) {
    out.map(fields.len());
    for (name, value) in fields {
        out.bulk(name.as_bytes());
        out.bulk(value.as_bytes());
    }
}

fn put_all(all: &[Fields], out: &mut Answer<'_>) {
    out.array(all.len());
    all.iter().for_each(|fields| put_fields(fields, out));
}
