//! The load generator of ringkv, as a library that its binary and its tests stand on.
//!
//! | question | file |
//! | --- | --- |
//! | which request is due when | `plan` (arrivals, kinds), `draw`, `zipf`, `permute`, `sizes`, `keys`; `source` puts them together |
//! | how it gets to the server | `run` (phases, threads), `worker` (a thread's loop), `slots`, `pool` (its sockets), `dialer`, `poll` |
//! | what is sent, where, and what follows a failure | `protocol`: the client's routing core, or `connection` for Redis and memcached |
//! | whether the answer is right | `value` (values that prove themselves), `ledger` (what may be seen), `journal` (over a crash) |
//! | what is measured | `books` (an answer's worth), `progress` (as it goes on), `report` (table, JSON), `html` and `chart` (drawn) |
//! | how latencies are kept | `histogram`, `interval_log`, `nodes` |
//! | how several generators make one run | `share`, `resume` (of a fill), `saved` (results read back), `merge`, `compare` |
//! | whether the run has passed | `verdict`, `generator` (was it the limit itself), `evidence` (what the nodes say) |
//! | what a caller noticed of a node's failure | `availability` |
//! | which rate holds a p99 | `search` |
//! | what can be asked for | `options`, `data_type` (lists, sets, hashes); `settings` describes it |

pub mod availability;
pub mod books;
pub mod chart;
pub mod compare;
pub mod data_type;
pub mod dialer;
pub mod draw;
pub mod evidence;
pub mod generator;
pub mod histogram;
pub mod html;
pub mod interval_log;
pub mod journal;
pub mod keys;
pub mod ledger;
pub mod merge;
pub mod nodes;
pub mod options;
pub mod permute;
pub mod plan;
pub mod poll;
pub mod pool;
pub mod progress;
pub mod protocol;
pub mod report;
pub mod resume;
pub mod run;
pub mod saved;
pub mod search;
pub mod settings;
pub mod share;
pub mod sizes;
pub mod slots;
pub mod source;
pub mod value;
pub mod verdict;
pub mod worker;
pub mod zipf;
