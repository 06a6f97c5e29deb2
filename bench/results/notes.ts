/** The sections of bench/RESULTS.md, and the notes under their tables. */

/** Section headings, in page order. */
export const topics = {
  latency: 'Write propagation latency',
  sync: 'Initial sync and catch-up time',
  detection: 'Failure detection time',
  usage: 'CPU and memory usage',
  messaging: 'Event and RPC throughput',
  jobs: 'Job throughput and latency',
  groups: 'Job groups',
  stores: 'Store throughput',
  sessions: 'Session throughput',
  locks: 'Lock throughput',
}

export interface Note {
  readonly topic: keyof typeof topics
  /** The note's title. Rows in the same section that have the same title share one paragraph. */
  readonly title: string
  /** How the two systems' setups differ, and which system that favors. */
  readonly setup: string
  /**
   * The trade-off: the benefit that users get if telepathine is slower than the alternative. It is only shown in that
   * case, but every note needs one, because any benchmark can turn out that way.
   */
  readonly tradeOff: string
}

export const events: Note = {
  topic: 'messaging',
  title: 'Events',
  setup:
    'Both telepathine peers retain every event so that they can retransmit it. NATS retains nothing, and routes ' +
    'events through its server, a third process on the same cores. Both send a burst, with many events per socket ' +
    'write.',
  tradeOff: 'Telepathine retransmits lost events and replays recent ones to joining peers.',
}

export const sets: Note = {
  topic: 'latency',
  title: 'Compared with Moleculer',
  setup:
    'Every telepathine peer stores the key, whereas Moleculer broadcasts an event and stores nothing. Both run 8 ' +
    'members in 4 processes, and the warm-up is 2,000 writes. Each sample is the median of six writes, so it ' +
    'excludes the very first one, for which Moleculer has to open connections.',
  tradeOff:
    'Every receiver validates the write, stores it and plans how to relay it. That path is longer than delivering an ' +
    'event, even once V8 has optimized it, and rare writes also leave it unoptimized. A shorter path only ties with ' +
    'Moleculer, and winning would mean giving up both the storage and the checks.',
}

export const gossip: Note = {
  topic: 'latency',
  title: 'Compared with Serf',
  setup:
    'Telepathine broadcasts a write immediately, whereas Serf sends a user event in its next gossip round, every ' +
    "200 ms by default. This row therefore compares two designs rather than the speed of their code. Serf's time " +
    'includes the RPC to and from its agents. Neither system is warmed up.',
  tradeOff: 'Every peer stores the value and can read it later. Serf only delivers an event.',
}

export const map: Note = {
  topic: 'latency',
  title: 'Shared maps',
  setup:
    'Every peer stores and merges the entry. The Redis writer sends `HSET` and `PUBLISH`, and the subscribers store ' +
    'nothing. All 60 processes share the cores and receive fewer than 100 values, so this row mostly measures their ' +
    'combined CPU time in unoptimized code, which hurts telepathine more. The processes take turns writing, so 48 ' +
    "of the 66 measured writes are their process's first. Both systems run in the same processes, so " +
    "telepathine's heartbeats also slow down the Redis clients.",
  tradeOff:
    'Each process keeps a copy of the map, and storing the entry there explains about half of the gap. The rest is ' +
    'relaying it and notifying listeners. Matching Redis would mean giving up the copy.',
}

export const initialSync: Note = {
  topic: 'sync',
  title: 'Initial sync',
  setup:
    'A peer decodes values lazily and this benchmark reads none, which favors telepathine, because the Redis client ' +
    'decodes the whole `HGETALL` response. To make both decode everything, run `bench/join.ts listening`. ' +
    "Telepathine's time includes joining the cluster.",
  tradeOff: "The peer's copy stays up to date, whereas `HGETALL` returns a snapshot.",
}

export const catchUp: Note = {
  topic: 'sync',
  title: 'Catch-up',
  setup:
    'Instead of loopback, this benchmark uses two network namespaces, so it requires root. The link between them is ' +
    'throttled with `tc`, with a 50 ms queue and no added delay, and both transfers use CUBIC. Five peers in one ' +
    'process write 5,000 values of 1,000 bytes while the link is down. Timing starts when the link comes back, so ' +
    "telepathine's time includes reconnecting to the writers. The TCP stream carries the same keys and values, and " +
    'starts immediately.',
  tradeOff: 'Unlike a raw stream, the peer has to detect that the link is back and work out which keys it is missing.',
}

export const compressedSync: Note = {
  topic: 'sync',
  title: 'Compression',
  setup:
    'A new peer joins a peer that holds a shared map, both with `compress: true`, over the same link as for ' +
    'catch-up. The values are the `package.json` files of the installed packages, shuffled with a fixed seed. They ' +
    "total less than 1 MB, so the whole list is repeated under different keys. That doesn't help the compressor, " +
    'because the list is much longer than a chunk (about 16 KiB here, and at most 64 KiB) and no state is kept ' +
    'between chunks. Both TCP streams carry the same keys and values as JSON, which is larger than ' +
    "telepathine's binary encoding but compresses better. The stream with Brotli uses the same settings and chunk " +
    "size as telepathine, although larger chunks would save it more bytes. Telepathine's time includes joining the " +
    'cluster. The values are verified after timing stops, and no receiver decodes them earlier.',
  tradeOff: "Unlike a stream, the peer joins the cluster and gets each entry's version, so its copy stays up to date.",
}

export const memory: Note = {
  topic: 'usage',
  title: 'Memory per key',
  setup:
    "Every peer uses this much memory, whereas Redis uses it only once, on the server. Telepathine's figure is the " +
    'growth of the process that owns the keys, measured after a forced garbage collection, which favors ' +
    'telepathine.',
  tradeOff: 'Each key carries a version, which peers use to find and resend missed updates.',
}

export const counter: Note = {
  topic: 'usage',
  title: 'Memory per counter',
  setup:
    'The benchmark creates 100,000 counters with one writer each. Every peer uses this much memory, plus more per ' +
    "additional writer, whereas Redis uses it only once. Telepathine's figure is the growth of the heap and buffers " +
    "after a forced garbage collection, including newly compiled code. Redis's figure is `used_memory` after one " +
    '`INCR` per counter.',
  tradeOff:
    'A counter keeps a subtotal per writer, so any process can increment and read it without a round trip, even ' +
    'during a network partition. The rest is JavaScript object overhead.',
}

export const calls: Note = {
  topic: 'messaging',
  title: 'RPC',
  setup:
    'Both libraries call the worker directly over TCP and store nothing. Telepathine batches the calls from one ' +
    'event loop iteration into a single socket write, whereas Moleculer writes each call separately. Batching only ' +
    'helps at high concurrency.',
  tradeOff: 'Calls can be canceled, and workers can limit their concurrency.',
}

export const largeCalls: Note = {
  topic: 'messaging',
  title: 'Large calls',
  setup:
    'Each size runs in new processes. One call is in flight at a time, and the worker returns its input, which is ' +
    "ASCII text. The time includes garbage collection on all threads. Moleculer's `maxPacketSize` is raised from " +
    'its default of 1 MiB.',
  tradeOff: 'Telepathine sends a large value in fragments, so that small calls can overtake it.',
}

export const directory: Note = {
  topic: 'jobs',
  title: 'Local directory',
  setup:
    "Telepathine syncs every commit to disk and is limited to one machine. BullMQ's Redis has persistence turned " +
    'off and can serve many machines. Both store job results and wait for them. Telepathine commits the jobs from ' +
    'one event loop iteration together, whereas BullMQ is called with `add` and `waitUntilFinished` per job, not ' +
    'with `addBulk`.',
  tradeOff: 'Jobs survive a power failure.',
}

export const jobRates: Note = {
  topic: 'jobs',
  title: 'PostgreSQL throughput',
  setup:
    'Both use the same PostgreSQL server, which syncs every commit. Telepathine commits the jobs from one event ' +
    'loop iteration together, whereas Graphile Worker commits each `addJob` separately and has no option to batch ' +
    'them. The row with single enqueues therefore measures automatic batching, and the row with batches, which uses ' +
    '`addJobs`, is the like-for-like comparison. Handlers are empty. Telepathine runs up to 256 concurrently, and ' +
    'Graphile Worker runs 24 from a local queue of 500. Timing stops when the last handler starts.',
  tradeOff:
    "Telepathine stores every job's result, whereas Graphile Worker deletes finished jobs. The rest of the gap " +
    "comes from sending each process's queries over a single connection.",
}

export const jobDelay: Note = {
  topic: 'jobs',
  title: 'PostgreSQL latency',
  setup:
    'Both use the same PostgreSQL server, which syncs every commit, and an idle worker in a second process. Each is ' +
    'warmed up with 500 jobs. BullMQ wakes its worker with `NOTIFY`, and telepathine with a peer-to-peer message.',
  tradeOff:
    'The extra latency is mostly overhead: one general SQL function adds and claims jobs, in batches of any size.',
}

export const quietGroup: Note = {
  topic: 'groups',
  title: 'Quiet group',
  setup:
    'Both use the same PostgreSQL server, which syncs every commit, and let each group run 5 jobs at a time. A busy ' +
    'group starts with 10,000 jobs of 100 ms each, on a worker with 8 slots. A second process enqueues one job at a ' +
    'time for another group. Each sample is the median time from enqueue to handler start for 25 such jobs, after a ' +
    'warm-up of 300.',
  tradeOff: "The only benefit is that the queue's worker thread renews a job's lease while the event loop is blocked.",
}

export const fullGroup: Note = {
  topic: 'groups',
  title: 'Full group',
  setup:
    'The server and the limit are the same. One process keeps a group at its limit, with a million jobs waiting. ' +
    'Newer jobs with empty handlers belong to 100 other groups. In each round, a new worker with 256 slots runs ' +
    '4,000 of them to warm up, and is then timed until another 4,000 have started. Two things favor pg-boss. The ' +
    'benchmark runs `ANALYZE` before each round, without which pg-boss can get a query plan that reads the whole ' +
    'backlog. And the full scan that it can run once a minute falls into the warm-up.',
  tradeOff:
    'Telepathine frees each slot as soon as its job finishes. A pg-boss worker holds all the slots of a batch until ' +
    'the slowest job in it has finished.',
}

export const backlogCost: Note = {
  topic: 'groups',
  title: 'Cost per job',
  setup:
    'These rows compare telepathine with itself, so a ratio near 1 means that the cost is independent of the ' +
    'backlog. The backlog is either one full group, as above, or groups of 10 jobs. The jobs that a round runs are ' +
    'enqueued on top of it. The cost covers claiming a job and storing its outcome. Rows (with index entries) and ' +
    "buffers come from PostgreSQL's statistics, and include opening the queue and the warm-up. In a directory, each " +
    "lookup, scan and scanned entry is one read. CPU time covers the worker's process and its PostgreSQL connections.",
  tradeOff: 'There is no benefit. A larger backlog has deeper indexes, and less of it fits in the caches.',
}

export const keyv: Note = {
  topic: 'stores',
  title: 'Keyv on PostgreSQL',
  setup:
    'Both adapters run behind Keyv without a cache, on the same PostgreSQL server, which syncs every commit. ' +
    'Telepathine combines the operations from one event loop iteration into one SQL statement. @keyv/postgres runs ' +
    'one statement per operation, although you can batch them yourself with `getMany` and `setMany`.',
  tradeOff: 'The gap is pure overhead: even a single operation passes through the batching code and an SQL procedure.',
}

export const redisStore: Note = {
  topic: 'stores',
  title: 'Compared with Redis',
  setup:
    "Telepathine's store is used directly, without Keyv, on a PostgreSQL server that syncs every commit. Redis " +
    'serves reads from memory, and either syncs every write or has persistence turned off, as labeled. At ' +
    'concurrency 64, both batch automatically.',
  tradeOff:
    "For reads and durable writes, the only benefit is that an application that already uses PostgreSQL doesn't " +
    'need a second server.',
}

export const sessionRead: Note = {
  topic: 'sessions',
  title: 'Reads',
  setup:
    'An HTTP client sends one request at a time to an Express server with express-session, cycling through 200 ' +
    'sessions. Both stores use the same PostgreSQL server, which syncs every commit. By default, connect-pg-simple ' +
    'renews the session with a write on every request, and with `disableTouch` it never does. Telepathine renews ' +
    'these sessions at most once a minute, so no renewal happens during the measurement. That favors telepathine, ' +
    'because a visitor who pauses for longer would cause a write too.',
  tradeOff: 'The gap is pure overhead: every read passes through the batching code and an SQL procedure.',
}

export const sessionWrite: Note = {
  topic: 'sessions',
  title: 'Writes',
  setup:
    'The setup is the same as for reads. Telepathine saves a session only if it still exists, whereas ' +
    'connect-pg-simple saves it unconditionally.',
  tradeOff:
    "The conditional write makes logout reliable, because a request that is still in flight can't restore the " +
    'session by saving it. The rest of the gap is overhead, as for reads.',
}

export const locks: Note = {
  topic: 'locks',
  title: 'Locks',
  setup:
    'Telepathine uses a local directory, syncs every lock request and release to disk, and grants the lock in ' +
    'request order. The Redis clients poll with `SET NX` every 2 ms, in no particular order. That favors Redis, ' +
    'because a client can reacquire the lock immediately, whereas telepathine hands it to another process. Without ' +
    'persistence, Redis loses its locks when it restarts.',
  tradeOff: 'Waiters are served in order, and every holder gets a fencing token.',
}

export const socketio: Note = {
  topic: 'messaging',
  title: 'Socket.IO',
  setup:
    'With telepathine, the servers send directly to each other. The Redis adapter sends through Redis, an ' +
    'additional process on the same cores. The sender emits 20 packets per event loop iteration. Each server has ' +
    "one client; with more clients, Socket.IO's own work would reduce the gap.",
  tradeOff: "The only benefit is that you don't have to run Redis.",
}

export const crash: Note = {
  topic: 'detection',
  title: 'Killed process',
  setup:
    'Every member first sends a message to all the others, because Moleculer connects on demand. A Moleculer node ' +
    'with no connection to the killed one would find out by gossip, which runs every 2 s. Both times include the ' +
    "kernel's teardown of the process.",
  tradeOff:
    'Telepathine confirms a crash by trying to reconnect, instead of relying on a broken connection. That explains ' +
    'much of the gap: a bare Node.js program that only makes this attempt is already slower than Moleculer. Skipping ' +
    'it would report a live peer as dead whenever a connection breaks.',
}

export const frozenProcess: Note = {
  topic: 'detection',
  title: 'Frozen process',
  setup:
    'The process is paused with SIGSTOP, so its connections stay open. Timing stops when the other seven have ' +
    'detected it. Both systems use their default intervals, which determine this result as well as idle CPU usage. ' +
    'Slower detection also means more tolerance for pauses. Serf is polled every 50 ms, which can add that much to ' +
    'its time.',
  tradeOff: 'The only benefit is that a process can pause for longer before it is declared dead.',
}

export const oneWayFailure: Note = {
  topic: 'detection',
  title: 'One-way failure',
  setup:
    'A firewall drops all inbound packets for one process, which can still send. Timing stops when each of the ' +
    'others has declared it dead at least once. Both systems use their default intervals, and Serf is polled every ' +
    '50 ms. This benchmark requires root.',
  tradeOff: 'The only benefit is that a longer interruption of inbound traffic is tolerated.',
}

export const idleSerf: Note = {
  topic: 'usage',
  title: 'Idle CPU',
  setup:
    'All systems use their default intervals, and all threads are counted. The figures for telepathine and ' +
    'Moleculer include Node.js itself, whereas Serf is a native agent that runs alongside your application. All ' +
    'three clusters run at the same time. They are measured together in four windows of 15 s, starting 40 s after ' +
    'the last cluster has formed. The range is across processes and windows.',
  tradeOff:
    'Telepathine sends a heartbeat every 500 ms to detect frozen processes sooner, whereas Serf probes once per ' +
    'second. The rest of the gap is overhead.',
}

export const idleMoleculer: Note = {
  ...idleSerf,
  tradeOff: 'Telepathine detects a frozen peer within seconds. Moleculer disables heartbeats on its TCP transport.',
}

export const volatileStore: Note = {
  ...redisStore,
  tradeOff:
    'Redis without persistence loses everything when it restarts, whereas a telepathine write is on disk by the ' +
    'time it resolves.',
}

export const volatileLocks: Note = {
  ...locks,
  tradeOff: 'Unlike Redis without persistence, telepathine keeps its locks and fencing tokens on disk.',
}
