//! Native requests that the leaders of partitions serve: those for strict namespaces, and in a cluster the calls to databases.
//!
//! The core of the connection queues them by partition, so a partition that is slow or down holds up only its own requests.
//!
//! | file | contents |
//! | --- | --- |
//! | `intake`, `maps` | finds the partitions of a request, and what its levels ask for |
//! | `order` | keeps the order of requests that share a key and not a queue |
//! | `queue`, `lanes` | the requests that wait on a core; running them in their partitions |
//! | `translate` | the command for a native request, and the reply to it |

pub(super) mod intake;
mod lanes;
pub(super) mod maps;
mod order;
pub(crate) mod queue;
pub(super) mod translate;
