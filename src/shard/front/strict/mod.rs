//! Strict namespaces. Each is a spread database with a name (`keyspace::places`), and the native requests for it become commands.
//!
//! | file | contents |
//! | --- | --- |
//! | `route`, `translate` | takes a native request in; its command, and the reply to that |
//! | `queue`, `lanes` | the requests that wait on a core; running them in their partitions |
//! | `scan` | native scans |
//! | `opening` | spreading a new namespace; what operators are told of its partitions |
//! | `convert`, `earlier` | converting the data of an earlier release; reading that data |

pub(crate) mod convert;
mod earlier;
mod lanes;
pub(crate) mod opening;
pub(crate) mod queue;
pub(super) mod route;
mod scan;
mod translate;
