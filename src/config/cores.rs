//! On which CPUs a node's data cores run, and how many there are.

use super::{Host, MEMORY_BYTES_MIN_PER_CORE, MEMORY_PERCENT_DEFAULT, Refusal, parse};
use ringkv_base::limits::CORES_MAX;

/// The data cores of a node.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cores {
    /// A CPU each, ascending.
    pub cpus: Vec<usize>,
    /// Each stays on its CPU.
    pub is_pinned: bool,
    /// One line for people.
    pub said: String,
}

/// The CPUs of `list`; without one as many as the host gives this process in CPUs, CPU time and memory.
pub(super) fn choose(list: Option<&str>, host: &Host) -> Result<Cores, Refusal> {
    let Some(list) = list else { return Ok(by_host(host)) };
    let cpus = parse::cores(list).map_err(|why| Refusal::config(format!("cores: {why}")))?;
    // Whoever writes a lone number may have meant how many.
    let many = list.trim().parse::<usize>().ok().filter(|&count| count > 1).and_then(|count| host.cpus.get(..count));
    let hint = many.map_or_else(String::new, |many| format!("; for {} cores say {}", many.len(), spell(many)));
    match cpus.iter().find(|cpu| !host.cpus.contains(cpu)) {
        Some(_) if cpus.len() > host.cpus.len() => {
            Ok(Cores { said: format!("{} share {}, which is slow", count(&cpus), place(&host.cpus)), cpus, is_pinned: false })
        }
        Some(cpu) => {
            let allowed = spell(&host.cpus);
            Err(Refusal::config(format!("cores names CPU {cpu}, which this process may not run on (it may on {allowed}{hint})")))
        }
        None => Ok(Cores { said: format!("{} on {}{hint}", count(&cpus), place(&cpus)), cpus, is_pinned: true }),
    }
}

fn by_host(host: &Host) -> Cores {
    // A core more than the quota has would use it up before the period's end, and then all of them stand still.
    let by_quota = host.cpu_quota_millis.map_or(usize::MAX, |millis| usize::try_from(millis / 1000).unwrap_or(usize::MAX));
    let memory_bytes = host.memory_bytes / 100 * MEMORY_PERCENT_DEFAULT;
    let by_memory = usize::try_from(memory_bytes / MEMORY_BYTES_MIN_PER_CORE).unwrap_or(usize::MAX);
    let most = host.cpus.len().min(CORES_MAX);
    let cpus: Vec<usize> = host.cpus.iter().copied().take(by_quota.min(by_memory).clamp(1, most)).collect();
    let is_pinned = cpus.len() == most;
    let said = match is_pinned {
        true => format!("{} on {}", count(&cpus), place(&cpus)),
        false => {
            let limit = if by_quota <= by_memory { "CPU quota" } else { "memory" };
            format!("{} on any of {}, as many as its {limit} allows", count(&cpus), place(&host.cpus))
        }
    };
    Cores { cpus, is_pinned, said }
}

fn count(cpus: &[usize]) -> String {
    if cpus.len() == 1 { "1 core".to_owned() } else { format!("{} cores", cpus.len()) }
}

fn place(cpus: &[usize]) -> String {
    format!("{} {}", if cpus.len() == 1 { "CPU" } else { "CPUs" }, spell(cpus))
}

/// A list of CPUs as an operator writes it: `0,2-5`. The list must be sorted.
pub fn spell(cpus: &[usize]) -> String {
    let mut runs: Vec<(usize, usize)> = Vec::new();
    for &cpu in cpus {
        match runs.last_mut() {
            Some(run) if run.1 + 1 == cpu => run.1 = cpu,
            _ => runs.push((cpu, cpu)),
        }
    }
    let words: Vec<String> = runs.iter().map(|(a, b)| if a == b { a.to_string() } else { format!("{a}-{b}") }).collect();
    words.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(list: Option<&str>, cpu_quota_millis: Option<u64>, memory_bytes: u64) -> (usize, bool, String) {
        let host = Host { network: crate::Network::NONE, cpus: (0..8).collect(), cpu_quota_millis, memory_bytes };
        let cores = choose(list, &host).unwrap();
        (cores.cpus.len(), cores.is_pinned, cores.said)
    }

    #[test]
    fn a_quota_and_little_memory_give_fewer_cores_that_are_not_pinned() {
        let gib = 1 << 30;
        assert_eq!(chosen(None, None, gib), (8, true, "8 cores on CPUs 0-7".to_owned()));
        assert_eq!(chosen(None, Some(8000), gib), (8, true, "8 cores on CPUs 0-7".to_owned()));
        assert_eq!(chosen(None, Some(2500), gib), (2, false, "2 cores on any of CPUs 0-7, as many as its CPU quota allows".to_owned()));
        assert_eq!(chosen(None, Some(100), gib).0, 1);
        assert_eq!(chosen(None, None, 260 << 20), (4, false, "4 cores on any of CPUs 0-7, as many as its memory allows".to_owned()));
        assert_eq!(chosen(None, None, 1).0, 1);
        assert_eq!(chosen(Some("0-3"), Some(1000), gib), (4, true, "4 cores on CPUs 0-3".to_owned()), "what was said counts");
    }

    #[test]
    fn a_lone_number_is_a_cpu_and_the_start_says_so() {
        assert_eq!(chosen(Some("4"), None, 1 << 30).2, "1 core on CPU 4; for 4 cores say 0-3");
        assert_eq!(chosen(Some("1"), None, 1 << 30).2, "1 core on CPU 1");
        let host = Host { network: crate::Network::NONE, cpus: vec![0, 1, 2, 3], cpu_quota_millis: None, memory_bytes: 1 << 30 };
        assert!(choose(Some("4"), &host).unwrap_err().text.contains("for 4 cores say 0-3"));
        assert!(!choose(Some("5"), &host).unwrap_err().text.contains("say"));
    }
}
