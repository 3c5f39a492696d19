//! Strict namespaces. Each is a spread database with a name (`keyspace::places`), and the native requests for it become commands.
//!
//! | file | contents |
//! | --- | --- |
//! | `route` | takes a native request in, and passes it to `leaders` |
//! | `scan` | native scans |
//! | `opening` | spreading a new namespace; what operators are told of its partitions |
//! | `convert`, `earlier` | converting the data of an earlier release; reading that data |

pub(crate) mod convert;
mod earlier;
pub(crate) mod opening;
pub(super) mod route;
mod scan;
