/** The sentences of bench/RESULTS.md about its rows. */

export interface Note {
  /** The name for several rows that share a sentence. */
  readonly group?: string
  /** What the two sides do differently, and which side that favours. */
  readonly differs: string
  /** What a loss buys. The page shows it only if the row is lost, which any row can be. */
  readonly buys: string
}

export const events: Note = {
  differs:
    'Both peers keep each event, to repair losses. NATS keeps none, and passes each through its server, a third ' +
    'process on the same cores. Both sides send a burst, with many events in each write.',
  buys: 'The difference buys the repair of lost events, and recent events for a process that joins later.',
}

export const sets: Note = {
  group: 'sets that reach 8 peers',
  differs:
    'Each peer stores the key. Moleculer broadcasts an event and keeps nothing. Both have 8 members in 4 ' +
    'processes. A sample is the median of six values, so it leaves out the very first, for which Moleculer ' +
    'opens connections.',
  buys:
    'The difference buys almost nothing. Storing the value takes about 25 µs of the 730 µs of CPU time at each ' +
    'receiver, in a profile of release 1.6.0. The rest is about 200 functions that run too rarely to be optimized.',
}

export const gossip: Note = {
  differs:
    'We send a change at once. Serf sends a user event with its next gossip, every 200 ms by default, so this ' +
    "row compares two designs and not the speed of code. Serf's time includes its RPC to and from the agents. " +
    'Neither side is warmed up.',
  buys: 'The difference buys a value that each peer can read later; serf only delivers an event.',
}

export const map: Note = {
  differs:
    'Each peer stores and merges the entry. Redis gets `HSET` and `PUBLISH`, and its clients keep nothing. All ' +
    '60 processes share the cores and get fewer than 100 values, so the row adds up CPU time in cold code, ' +
    'which hurts us more. The same processes serve both sides, so the heartbeats of our peers also burden ' +
    'Redis.',
  buys:
    'The difference buys almost nothing. Each process keeps a copy of the map, but storing an entry takes about ' +
    '25 µs. As for a set, the rest is functions that run too rarely to be optimized.',
}

export const newcomer: Note = {
  differs:
    'Our peer decodes a value only when it is read, and this row reads none, which favours us. The client of ' +
    'Redis decodes all values of one `HGETALL`. In `bench/join.ts listening`, both decode all. Our time ' +
    'includes joining the cluster.',
  buys: 'The difference buys a copy that stays current; the result of `HGETALL` is a snapshot.',
}

export const narrow: Note = {
  differs:
    'This row has no loopback: `tc` limits a link between two network namespaces, with a queue of 50 ms and no ' +
    'further delay. Both sides use CUBIC. Five peers in one process write 5,000 values of 1,000 bytes while the ' +
    'link is cut. Our time begins when the link returns, so it includes finding the writers again. The stream has ' +
    'the same keys and values, and begins at once. The row needs root.',
  buys: 'The difference buys a peer that notices the return by itself, and finds out which keys it lacks.',
}

export const memory: Note = {
  differs:
    'Every peer needs this memory. Redis needs it once, in its server. Ours is the growth of the process that ' +
    'owns the keys, after a forced garbage collection, which favours us.',
  buys: 'The difference buys a version for each key, by which peers find and repair what another has missed.',
}

export const counter: Note = {
  differs:
    'Each of 100,000 counters has one writer. Every peer needs this memory, and more for each further writer. Redis ' +
    'needs it once, in its server. Ours is the growth of heap and buffers after a forced garbage collection, with ' +
    'the code that was compiled meanwhile. That of Redis is its `used_memory` after one `INCR` for each counter.',
  buys:
    'A part of the difference buys a share for each writer, so that each process adds and reads without a round ' +
    'trip, even in a partition. The rest pays for the objects of JavaScript.',
}

export const calls: Note = {
  group: 'calls',
  differs:
    'Both call the worker directly over TCP, and store nothing. We send the calls of one turn of the event loop ' +
    'in one write, and Moleculer writes each alone. That helps us only with many calls at a time.',
  buys: 'The difference buys calls that can be cancelled, and a limit on the calls that a worker runs at once.',
}

export const folder: Note = {
  differs:
    "Ours syncs each commit to disk, and serves one machine. BullMQ's Redis writes no disk, and serves many. " +
    'Both keep the outcomes. Our jobs of one turn share a commit. BullMQ gets an `add` and a ' +
    '`waitUntilFinished` for each job, not `addBulk`.',
  buys: 'The difference buys jobs that survive a power failure.',
}

export const jobRates: Note = {
  group: 'jobs on PostgreSQL, many at a time',
  differs:
    'Both use one PostgreSQL that syncs each commit. We store the calls of one turn in one commit. Graphile ' +
    'Worker commits each `addJob` alone, and has no option to batch them. So the first row measures automatic ' +
    'batching, and the second, with `addJobs`, compares like with like. Handlers are empty: we run up to 256 at ' +
    'a time, and Graphile Worker runs 24 from a local queue of 500. The clock stops when the last handler ' +
    'begins.',
  buys:
    'A part of the difference buys a stored outcome of each job, where Graphile Worker deletes a finished job. ' +
    "The rest pays for the queue's thread, and for using one working connection in each process.",
}

export const jobDelay: Note = {
  differs:
    'Both use one PostgreSQL that syncs each commit, and have an idle worker in a second process. Each has run ' +
    '500 jobs before. BullMQ wakes its worker by `NOTIFY`, and we send a message between the peers.',
  buys:
    "The difference mostly buys nothing. A part pays for the queue's thread, which keeps a job's lease while " +
    'its handler blocks the event loop.',
}

export const keyv: Note = {
  group: 'Keyv on PostgreSQL',
  differs:
    'Both stand under Keyv, on one PostgreSQL that syncs each commit, and neither has a cache. Our operations ' +
    'of one turn share a statement. @keyv/postgres runs one for each; its `getMany` and `setMany` would batch ' +
    'them too.',
  buys:
    "The difference buys nothing for a get or a set. Each passes through the queue's thread, which exists for " +
    'locks and jobs, and through code for batches.',
}

export const redisStore: Note = {
  group: 'a store on PostgreSQL, beside Redis',
  differs:
    'Our store is on PostgreSQL, without Keyv, and syncs each commit. Redis answers from memory. "Redis on ' +
    'disk" syncs each write too, and plain Redis none. With 64 at a time, both sides batch automatically.',
  buys: 'The difference buys nothing, except that an application with PostgreSQL needs no second server.',
}

export const sessionRead: Note = {
  group: 'Express requests that read a session',
  differs:
    'An HTTP client asks an Express server with express-session, one request at a time, for 200 sessions in ' +
    'turn. Both use one PostgreSQL that syncs each commit. By default, connect-pg-simple writes a renewal for ' +
    'each request; with `disableTouch`, it writes none. We renew these sessions at most once a minute, so no ' +
    'renewal falls into the rounds. That favours us: a visitor who pauses for longer costs us ' +
    'a write too.',
  buys: "The difference buys nothing in these requests: our read takes a longer way, through the queue's thread.",
}

export const sessionWrite: Note = {
  differs:
    'The setup is that of the request that reads. We write a session only if it still exists. The rival writes ' +
    'it unconditionally.',
  buys:
    'A part of the difference buys a logout that holds: an earlier request cannot bring the session back by ' +
    "saving it. The rest is the way through the queue's thread, and buys nothing here.",
}

export const locks: Note = {
  group: 'locks',
  differs:
    'Ours uses a folder, syncs each request and each release to disk, and grants the lock in order. Clients of ' +
    'Redis try `SET NX` every 2 ms, in no order. So a client can take its lock again at once, while ours passes ' +
    'to another process, which favours Redis. "Redis on disk" syncs each write too; plain Redis forgets its ' +
    'locks in a restart.',
  buys: 'The difference buys waiters that are served in order, and a fencing token for each holder.',
}

export const socketio: Note = {
  differs:
    'Our servers send to each other. Those of the rival send through Redis, one more process on the same cores. ' +
    "The sender emits 20 packets in each turn. Each server has one client; with more, Socket.IO's own work " +
    'would shrink the difference.',
  buys: 'The difference buys nothing, except that no Redis has to run.',
}

export const crash: Note = {
  differs:
    'Each member has sent a message to all before, because Moleculer connects only on demand. A node of ' +
    'Moleculer without a connection to the killed one would learn of it by gossip, which runs every 2 s. Both ' +
    'times include the end of the process in the kernel.',
  buys:
    'A small part of the difference buys a check: we declare the peer dead when it refuses a new connection, not ' +
    'when an old one breaks. The rest buys nothing.',
}

export const silence: Note = {
  differs:
    'The process is stopped with SIGSTOP, so no connection closes. Both have their default intervals, which ' +
    'decide this row and that of idle CPU. The side that waits longer also tolerates longer pauses. Serf is ' +
    'asked every 50 ms, which adds up to that much to its time.',
  buys: 'The difference buys nothing, except that a process may pause for longer before it counts as dead.',
}

export const deaf: Note = {
  differs:
    'A firewall drops all packets for the process, which can still send. The time ends when each of the others has ' +
    'dropped it once. Both have their default intervals, and serf is asked every 50 ms. The row needs root.',
  buys: 'The difference buys nothing, except that the input of a process may be held up for longer.',
}

export const idleSerf: Note = {
  group: 'CPU of idle processes',
  differs:
    "All have their default intervals, and all threads of a process count. Ours and Moleculer's include Node.js " +
    'itself; serf is a native agent that runs beside an application. The sides run one after the other, for 15 ' +
    's, and the extremes are those of the processes. These are young: ours have idled for 40 s. After 20 minutes, ' +
    "each of 32 peers took 0.22 % of a core, and each of serf's agents 0.37 %. That was one run of " +
    '`bench/idle.ts --rivals aged --minutes 20`, with both side by side.',
  buys:
    'A part of the difference buys a heartbeat every 500 ms, where serf probes once a second: see the row of ' +
    'the silent peer. The rest buys nothing.',
}

export const idleMoleculer: Note = {
  ...idleSerf,
  buys:
    'The difference buys the detection of a silent peer within seconds; Moleculer switches its heartbeats off ' +
    'over TCP.',
}

export const volatileStore: Note = {
  ...redisStore,
  buys: 'The difference buys a write that is on disk when it resolves; this Redis loses all values in a restart.',
}

export const volatileLocks: Note = {
  ...locks,
  buys: 'The difference buys waiters that are served in order, and fencing tokens that are on disk.',
}
