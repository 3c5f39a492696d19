# Alert rules for Prometheus, of which each has its remedy. `promtool check rules scripts/alerts.yml` reads them.
groups:
  - name: ringkv
    rules:
      - alert: RingkvDown
        expr: up{job="ringkv"} == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          remedy: "Look at its service and its log. The others serve its keys meanwhile."
      - alert: RingkvNodeDead
        # A node that is cut off takes all others for dead.
        expr: max(ringkv_gossip_members{state="dead"} unless on (instance) ringkv_unhealthy{reason="cut_off"} == 1) > 0
        for: 5m
        annotations:
          summary: "{{ $value }} nodes of the cluster are dead"
          remedy: "Start them again, or replace them: ringkv cluster replace DEAD NEW."
      - alert: RingkvDatabasesLeaderless
        expr: max by (instance) (ringkv_databases_leaderless) == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} hears no leader of a partition of databases and strict namespaces"
          remedy: "ringkv cluster databases names the nodes that are missing. Start them again."
      - alert: RingkvPartitionsDown
        # /health stays 200 while other partitions are served.
        expr: min by (job) (ringkv_partitions_down) > 0
        for: 1m
        annotations:
          summary: "No node serves all keys: {{ $value }} partitions are down"
          remedy: "/health names the partitions and their missing nodes. Start those nodes again."
      - alert: RingkvKeysDown
        # This also counts the keys of namespaces.
        expr: min by (job) (ringkv_keys_down_ratio) > 0 unless on (job) min by (job) (ringkv_partitions_down) > 0
        for: 1m
        annotations:
          summary: "No node serves all keys: {{ $value | humanizePercentage }} of them are down"
          remedy: "ringkv cluster status names the nodes that are down. Start them again."
      - alert: RingkvBadPlacement
        expr: max by (job) (ringkv_vnodes_badly_placed) > 0
        for: 30m
        annotations:
          summary: "{{ $value }} vnodes have too many copies in one rack"
          remedy: "ringkv cluster status says whether to rebalance or to add nodes."
      - alert: RingkvLostRanges
        expr: max by (instance) (ringkv_lost_ranges) > 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has lost keys to damage, and has not got them back"
          remedy: "ringkv cluster damage says what it waits for."
      - alert: RingkvDamageFound
        expr: increase(ringkv_damaged_tables_total[1d]) > 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} has found damage in its tables"
          remedy: "Check its disk and its memory, and run ringkv cluster scrub."
      - alert: RingkvRepairIsBehind
        expr: max by (job) (ringkv_repair_oldest_seconds) > 86400
        for: 10m
        annotations:
          summary: "some replicas have not been compared for a day"
          remedy: "Start or remove dead nodes, or raise ringkv cluster rate repair."
      - alert: RingkvStutters
        expr: max by (instance) (ringkv_partitions_stuttering) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} stands still again and again"
          remedy: "Look for swapping or a starved CPU. Steadier nodes lead its partitions meanwhile."
      - alert: RingkvReplicaLags
        expr: min_over_time(ringkv_databases_replica_lag_entries[5m]) > 10000
        annotations:
          summary: "The replica of the databases on node {{ $labels.replica }} stays {{ $value }} entries behind"
          remedy: "Look at that node's page: it may be down, or its disk or network may be slow."
      # Why /health says 503.
      - alert: RingkvCutOff
        expr: ringkv_unhealthy{reason="cut_off"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} hears no majority of its cluster, and may be cut off"
          remedy: "Ask another node with ringkv cluster status. If that one sees a majority, mend this node's network."
      - alert: RingkvDatabasesUnreached
        expr: ringkv_unhealthy{reason="databases"} == 1 unless on (instance) ringkv_unhealthy{reason="cut_off"} == 1
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} reaches no leader of the databases of Redis clients"
          remedy: "Ask the other nodes with ringkv cluster databases. Start those that are down, or mend the way to them."
      - alert: RingkvDiskHangs
        expr: ringkv_unhealthy{reason="disk_hangs"} == 1
        for: 1m
        annotations:
          summary: "The disk of {{ $labels.instance }} does not answer"
          remedy: "Look at the disk and at the system log. The node goes on when the disk answers."
      - alert: RingkvCertificateEnded
        expr: ringkv_unhealthy{reason="certificate"} == 1
        annotations:
          summary: "The certificate of {{ $labels.instance }} has ended"
          remedy: "Replace its files. The node takes them without a restart."
      - alert: RingkvClockWrong
        expr: ringkv_unhealthy{reason="clock"} == 1
        for: 1m
        annotations:
          summary: "The clock of {{ $labels.instance }} is far from those of the other nodes"
          remedy: "Set the clock, as with chrony or systemd-timesyncd."
      - alert: RingkvUnfounded
        expr: ringkv_unhealthy{reason="unfounded"} == 1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} waits for the founders of its cluster"
          remedy: "Start all founders, and check their ports, key and clocks."
      # What a node refuses. A single refusal raises a rate for three minutes, so only what lasts for longer fires.
      - alert: RingkvStopped
        expr: sum by (instance) (rate(ringkv_refused_total{reason="stopped"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk or data folder failed"
          remedy: "See the node's log, mend the disk, and start the node again. ringkv verify checks the folder."
      - alert: RingkvDiskFull
        expr: max by (instance) (ringkv_disk_full) == 1
        annotations:
          summary: "{{ $labels.instance }} refuses writes: its disk is full"
          remedy: "Make room on the disk, or delete keys. Reads and deletes go on."
      - alert: RingkvDamaged
        expr: sum by (instance) (rate(ringkv_refused_total{reason="damaged"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} cannot read data on its disk"
          remedy: "See the disk's errors in the system log, and repair the data: ringkv verify shows how much is damaged."
      - alert: RingkvRedisFull
        expr: sum by (instance) (rate(ringkv_refused_total{reason="maxmemory"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses writes of Redis clients: a database has reached its maxmemory"
          remedy: "Raise maxmemory, delete keys, or choose a maxmemory-policy that removes keys."
      - alert: RingkvOverloaded
        expr: sum by (instance) (rate(ringkv_refused_total{reason="overloaded"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses requests: too many are under way"
          remedy: "Send fewer at once, or add cores. In a cluster, add a node."
      - alert: RingkvTooManyClients
        expr: sum by (instance) (rate(ringkv_refused_total{reason="connections"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses clients: too many are connected"
          remedy: "Let programs share connections in a pool, and close idle ones with --idle-seconds."
      - alert: RingkvRedisNoPassword
        expr: sum by (instance) (rate(ringkv_refused_total{reason="no_password"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses Redis clients on other machines: it has no password"
          remedy: "Start the node with --redis-password-file."
      - alert: RingkvWrongCredentials
        expr: sum by (instance) (rate(ringkv_refused_total{reason="credentials"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses clients: their secret or password is missing or wrong"
          remedy: "Give them the secret of --secret-file, and Redis clients the password of --redis-password-file."
      - alert: RingkvProtocolVersions
        expr: sum by (instance) (rate(ringkv_refused_total{reason="protocol"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses clients: they know no protocol version that it knows"
          remedy: "Upgrade the older one of client and node."
      - alert: RingkvTooFewReplicas
        expr: sum by (instance) (rate(ringkv_refused_total{reason="replicas"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses requests: too few replicas answer"
          remedy: "Start the nodes that are down, or replace them: ringkv cluster replace DEAD NEW."
      - alert: RingkvNoLeader
        expr: sum by (instance) (rate(ringkv_refused_total{reason="no_leader"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses clients with CLUSTERDOWN: it reaches no leader of the databases"
          remedy: "ringkv cluster databases says why. Ask another node too."
      - alert: RingkvNoStrictNamespace
        expr: sum by (instance) (rate(ringkv_refused_total{reason="no_namespace"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} refuses clients of Redis Cluster: there is no spread database or strict namespace"
          remedy: "Run ringkv database spread 0, or ringkv namespace create NAME --strict."
      - alert: RingkvLate
        expr: sum by (instance) (rate(ringkv_refused_total{reason="late"}[3m])) > 0
        for: 3m
        annotations:
          summary: "{{ $labels.instance }} is too slow: deadlines pass before requests are carried out"
          remedy: "Look for a slow disk, a slow network or too much load."
      - alert: RingkvDiskLow
        expr: ringkv_disk_free_bytes / ringkv_disk_size_bytes < 0.1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its disk left"
          remedy: "Make room on the disk, or add a node."
      - alert: RingkvSlow
        expr: histogram_quantile(0.99, sum by (instance, le) (rate(ringkv_request_duration_seconds_bucket[5m]))) > 0.1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} takes over 100 ms for one request of a hundred"
          remedy: "See ringkv_writes_slowed_total and ringkv_memory_misses_total: the disk or the memory is too small."
      - alert: RingkvErrors
        expr: sum by (instance, code) (rate(ringkv_errors_total{code=~"BadRequest|TooLarge|UnknownKind|NoSuchNamespace|Failed"}[5m])) > 1
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} answers {{ $value | humanize }} requests a second with {{ $labels.code }}"
          remedy: "docs/reference/clients.md says what each code means."
      - alert: RingkvHintsStay
        expr: min_over_time(ringkv_hints[1h]) > 0
        for: 1h
        annotations:
          summary: "{{ $labels.instance }} has kept writes for another node for an hour"
          remedy: "Look which node is away or cannot be reached."
      - alert: RingkvSnapshotOld
        # A restore needs the snapshots of all nodes, so the oldest counts. A new node has none yet.
        expr: time() - min by (job) (ringkv_last_snapshot_timestamp_seconds > 0) > 26 * 3600
        for: 10m
        annotations:
          summary: "The last snapshot of the cluster is {{ $value | humanizeDuration }} old"
          remedy: "journalctl -u ringkv-snapshot says why, on the node that has the timer. A snapshot needs all nodes."
      - alert: RingkvNoSnapshot
        expr: max by (job) (ringkv_last_snapshot_timestamp_seconds) == 0
        for: 26h
        annotations:
          summary: "The cluster has had no snapshot for over a day"
          remedy: "Enable ringkv-snapshot.timer on one node, and read its journal. Remove this rule if you take no snapshots."
      - alert: RingkvCertificateEnds
        expr: (ringkv_tls_certificate_end_seconds > 0) - time() < 14 * 86400
        for: 10m
        annotations:
          summary: "The certificate of {{ $labels.instance }} ends within two weeks"
          remedy: "Replace its files. The node takes them without a restart."
      # Every node shows the figures of the change feed. A node that is cut off shows older ones, so the lowest counts.
      - alert: RingkvFeedStalled
        expr: min by (job) (ringkv_feed_stalled_seconds) > 10
        for: 1m
        annotations:
          summary: "The change feed has been stalled for {{ $value | humanizeDuration }}"
          remedy: "It needs a leader in every partition. Start the nodes that are down."
      - alert: RingkvArchiveOld
        expr: min by (job, name) (ringkv_feed_archive_age_seconds) > 60
        for: 2m
        annotations:
          summary: "The archive {{ $labels.name }} lacks the last {{ $value | humanizeDuration }}"
          remedy: "Read the log of ringkv archive, or start it. After a promotion, see ringkv mirror promote --take-archive. If the archive is retired, run ringkv feed forget archive with its name."
      - alert: RingkvMirrorLags
        expr: min by (job, name) (ringkv_feed_mirror_lag_seconds) > 60
        for: 2m
        annotations:
          summary: "The mirror ({{ $labels.name }}) is {{ $value | humanizeDuration }} behind"
          remedy: "Read the log of ringkv mirror follow, or start it. If the mirror is retired, run ringkv feed forget mirror with its name."
      - alert: RingkvMirrorStopped
        expr: max by (job, why) (ringkv_feed_mirror_stopped) > 0
        for: 1m
        annotations:
          summary: "The mirror has stopped: {{ $labels.why }}"
          remedy: "Remove the cause, or give the mirror a new base."
      - alert: RingkvFenced
        expr: max by (job) (ringkv_feed_role{role="fenced"}) > 0
        for: 2m
        annotations:
          summary: "The cluster is fenced, and takes no writes"
          remedy: "A switch has not finished. Run ringkv mirror switch again."
      - alert: RingkvSinkLags
        expr: min by (job, namespace, kind, sink) (ringkv_sink_lag_seconds) > 60
        for: 2m
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.sink }} is {{ $value | humanizeDuration }} behind the namespace {{ $labels.namespace }}"
          remedy: "Start ringkv region ship, the archiver or the consumer, or read its log."
      - alert: RingkvSinkUnresolved
        expr: min by (job, namespace, kind, sink) (ringkv_sink_unresolved) > 0
        for: 15m
        annotations:
          summary: "The {{ $labels.kind }} {{ $labels.sink }} has not caught up with the namespace {{ $labels.namespace }}"
          remedy: "While ringkv_sink_scans falls, the first copy goes on. Otherwise start its tool, or read its log."
      - alert: RingkvTombstonesWait
        expr: sum by (job, namespace, kind, sink) (ringkv_sink_waiting_tombstones) > 0 and min by (job, namespace, kind, sink) (ringkv_sink_lag_seconds + 86400 * ringkv_sink_unresolved or 86400 * ringkv_sink_unresolved) > 3600
        for: 1h
        annotations:
          summary: "{{ $value | humanize }} deletes in the namespace {{ $labels.namespace }} stay on disk until {{ $labels.sink }} has them"
          remedy: "Watch the disks. If the sink is gone for good, run ringkv region unlink."
