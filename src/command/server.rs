//! Commands about the server that scripts may use.

use super::db::{Db, Done};
use super::table::Server;
use crate::keys::whole;
use ringkv_wire::resp::{Answer, Args};

/// PUBLISH as a part of a commit.
///
/// # Errors
/// None.
pub fn publish(db: &mut Db<'_>, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    in_script(db, Server::Publish, args, out)
}

/// As a script gets it.
///
/// # Errors
/// A script may not have it.
pub fn in_script(db: &mut Db<'_>, what: Server, args: Args<'_>, out: &mut Answer<'_>) -> Done {
    match what {
        Server::Ping => match args.get(1) {
            Some(text) => out.bulk(text),
            None => out.status("PONG"),
        },
        Server::Echo => out.bulk(&args[1]),
        Server::Publish | Server::Spublish => {
            let heard = db.publish(&args[1], &args[2], what == Server::Spublish);
            out.count(heard);
        }
        Server::Time => {
            let time_ms = db.time_ms();
            out.array(2);
            out.bulk((time_ms / 1000).to_string().as_bytes());
            out.bulk((time_ms % 1000 * 1000).to_string().as_bytes());
        }
        Server::Keys => return whole::keys(db, args, out),
        Server::Scan => return whole::scan(db, args, out),
        Server::Dbsize => return whole::dbsize(db, args, out),
        Server::Randomkey => return whole::randomkey(db, args, out),
        Server::Flushdb => return db.run(whole::flushdb, args, out),
        Server::Flushall => return Err("ERR FLUSHALL is not supported inside a script: databases lie on several cores".into()),
        _ => return db.ask(what, args, out),
    }
    Ok(())
}
