//! Commits that one log record cannot hold, with a long value of a hash and a string in pieces.
//!
//! A script raises a counter, and writes its value into all other keys. Every reader must see one value in all of them, also at a follower.
//! A read at the leader must not be older than the last write that was answered.

use super::Client;
use crate::databases::lines;
use std::time::Duration;

/// Database 3 stays in one partition. Database 4 is spread and gathered.
const NUMBERS: [usize; 2] = [3, 4];
const WRITE: &str = "local n=redis.call('incr','n') local v=string.format('%08d',n) \
    for i=1,8 do redis.call('set','w'..i,string.rep(v,3000)) end \
    redis.call('hset','h','f',string.rep(v,50000)) \
    redis.call('setrange','p',0,v) redis.call('setrange','p',100000,v) return v";
/// It returns the counter, and the names of the keys that differ from it.
const READ: &str = "local n=redis.call('get','n') if not n then return {'0'} end \
    local v=string.format('%08d',n) local r={n} \
    for i=1,8 do if redis.call('get','w'..i)~=string.rep(v,3000) then r[#r+1]='w'..i end end \
    if redis.call('hget','h','f')~=string.rep(v,50000) then r[#r+1]='h' end \
    if redis.call('get','p')~=v..string.rep('\\0',99992)..v then r[#r+1]='p' end return r";

impl Client {
    pub(super) async fn play_bulk(&mut self) -> Option<()> {
        let at = self.prng.below(2) as usize;
        match self.prng.below(8) {
            0 => super::operate(&self.talk, &mut self.prng, &[4]).await,
            1..4 => self.write_bulk(at).await,
            4..7 if self.shared.is_in_cluster => self.read_bulk_anywhere().await,
            _ => self.read_bulk(at).await,
        }
    }

    async fn run_script(&self, at: usize, script: &str) -> Option<Vec<String>> {
        let eval = vec![["eval", script, "0"].map(str::to_owned).into()];
        let found = self.ask_all(&[lines(&[&format!("select {}", NUMBERS[at])]), eval].concat()).await?.pop()?;
        // A new cluster refuses large commits until its version has risen. `look_at_bulk` makes sure that this ends.
        if self.shared.is_in_cluster && found[0].starts_with("-ERR") && found[0].ends_with("Nothing of it has happened") {
            self.shared.last_trouble.replace(found[0].clone());
            return None;
        }
        self.expect(!found[0].starts_with('-'), || format!("a script with a large commit got {found:?}"))?;
        self.ask(&lines(&["select 0"])).await.map(|_| found)
    }

    async fn write_bulk(&self, at: usize) -> Option<()> {
        let written: u64 = self.run_script(at, WRITE).await?.first()?.parse().ok()?;
        self.shared.bulk_writes[at].update(|last| last.max(written));
        Some(())
    }

    async fn read_bulk(&self, at: usize) -> Option<()> {
        let least = self.shared.bulk_writes[at].get();
        let found = self.run_script(at, READ).await?;
        let is_right = matches!(&found[..], [count] if count.parse().is_ok_and(|count: u64| count >= least));
        self.expect(is_right, || format!("after large commit {least}, database {} has {found:?}", NUMBERS[at]))
    }

    /// The first and the last string of a commit lie in different parcels.
    async fn read_bulk_anywhere(&self) -> Option<()> {
        self.ask(&lines(&["select 3", "readonly"])).await?;
        for _ in 0..8 {
            let found = self.ask(&lines(&["mget w1 w8"])).await?;
            self.expect(found.first() == found.last(), || "a replica shows a part of a large commit".to_owned())?;
            self.talk.io.sleep(Duration::from_micros(300)).await;
        }
        self.ask(&lines(&["readwrite", "select 0"])).await.map(drop)
    }

    pub(super) async fn look_at_bulk(&self) -> Option<()> {
        for at in 0..NUMBERS.len() {
            self.read_bulk(at).await?;
            self.write_bulk(at).await?;
            self.read_bulk(at).await?;
        }
        Some(())
    }
}
