import type { RivalName } from '../lib/rivals.js'

/** One row of bench/RESULTS.md: a figure of a benchmark script, beside one rival. */
export interface Row {
  /** Its name on the command line. */
  readonly id: string
  readonly words: string
  readonly rival: RivalName
  readonly script: string
  readonly part: string
  /** The `id` of the figure; by default the name of the part. */
  readonly figureId?: string
  /** What the two sides do differently. */
  readonly differs: string
  /** Whether README.md shows it too. */
  readonly isInReadme?: true
}

const onPostgres =
  'Both use one PostgreSQL that syncs each commit. Graphile Worker keeps no outcome, and we do. We store the ' +
  'calls of one turn together; Graphile Worker does so only in the batches, with `addJobs`.'
const valueOrEvent =
  'Each peer stores the key, for reads, repairs and newcomers. Moleculer broadcasts an event and keeps nothing.'
const overTcp = 'Both call the worker directly over TCP, and store nothing.'
const locks =
  'Ours syncs each request and each release to disk, and grants the lock in order. Clients of Redis try `SET NX` ' +
  'every 2 ms, in no order. "Redis on disk" syncs each write too; plain Redis forgets its locks in a restart.'

/** The rows of `npm run bench`. Each has the strongest rival that does the same job in Node.js. */
export const rows: readonly Row[] = [
  {
    id: 'events',
    words: 'events to one other process',
    rival: 'nats',
    script: 'events',
    part: 'one',
    differs: 'Both peers keep each event, to repair losses. NATS keeps none, and passes each through its server.',
    isInReadme: true,
  },
  {
    id: 'set',
    words: 'a set reaches 8 peers, after 2,000 others',
    rival: 'moleculerTcp',
    script: 'spread',
    part: 'warm-8',
    differs: valueOrEvent,
    isInReadme: true,
  },
  {
    id: 'first-set',
    words: 'the first sets reach 8 new peers',
    rival: 'moleculerTcp',
    script: 'spread',
    part: 'new-8',
    differs: valueOrEvent,
  },
  {
    id: 'map',
    words: 'a map entry reaches 60 processes',
    rival: 'redis',
    script: 'shared',
    part: 'spread',
    differs: 'Each peer stores and merges the entry. Redis gets `HSET` and `PUBLISH`, and its clients keep nothing.',
    isInReadme: true,
  },
  {
    id: 'newcomer',
    words: 'a new process gets 100,000 keys',
    rival: 'redis',
    script: 'join',
    part: 'silent',
    differs:
      'The peer gets later changes too, and decodes a value only when it is read. The client of Redis decodes all ' +
      'values of one `HGETALL`.',
    isInReadme: true,
  },
  {
    id: 'memory',
    words: 'resident memory for each of a million keys',
    rival: 'redis',
    script: 'keyspace',
    part: 'keys',
    differs: 'Every peer needs this memory. Redis needs it once, in its server.',
  },
  {
    id: 'call',
    words: 'calls, one at a time',
    rival: 'moleculerTcp',
    script: 'calls',
    part: 'speed',
    figureId: 'at1',
    differs: overTcp,
  },
  {
    id: 'calls',
    words: 'calls, 64 at a time',
    rival: 'moleculerTcp',
    script: 'calls',
    part: 'speed',
    figureId: 'at64',
    differs: overTcp,
    isInReadme: true,
  },
  {
    id: 'jobs',
    words: 'jobs in a folder, 64 awaited at a time',
    rival: 'bullmq',
    script: 'queue',
    part: 'folder',
    differs: "Ours syncs each commit to disk, and serves one machine. BullMQ's Redis writes no disk, and serves many.",
  },
  {
    id: 'pg-jobs',
    words: 'jobs on PostgreSQL, a call for each, 128 at a time',
    rival: 'graphile',
    script: 'postgres',
    part: 'rates',
    figureId: 'single',
    differs: onPostgres,
    isInReadme: true,
  },
  {
    id: 'pg-batches',
    words: 'jobs on PostgreSQL, in batches of 500',
    rival: 'graphile',
    script: 'postgres',
    part: 'rates',
    figureId: 'batches',
    differs: onPostgres,
    isInReadme: true,
  },
  {
    id: 'pg-delay',
    words: 'one job on PostgreSQL, until its handler begins',
    rival: 'bullmqPostgres',
    script: 'postgres',
    part: 'delay',
    differs: 'Both use one PostgreSQL that syncs each commit, and have an idle worker in a second process.',
  },
  {
    id: 'locks',
    words: 'locks of 4 processes, both sides on disk',
    rival: 'redisOnDisk',
    script: 'once',
    part: 'locks',
    differs: locks,
    isInReadme: true,
  },
  {
    id: 'locks-memory',
    words: 'the same locks, but Redis writes no disk',
    rival: 'redis',
    script: 'once',
    part: 'locks',
    differs: locks,
    isInReadme: true,
  },
  {
    id: 'socketio',
    words: 'Socket.IO broadcasts across 3 servers',
    rival: 'redisAdapter',
    script: 'socketio',
    part: 'flood',
    differs: 'Our servers send to each other. Those of the rival send through Redis. Each server has one client.',
    isInReadme: true,
  },
  {
    id: 'crash',
    words: '7 peers notice that the eighth was killed',
    rival: 'moleculerTcp',
    script: 'death',
    part: 'kill-8',
    differs: 'Both see a connection close. A machine that falls silent takes seconds; `bench/death.ts` measures that.',
  },
  {
    id: 'idle',
    words: 'CPU of each of 32 idle processes',
    rival: 'moleculerTcp',
    script: 'idle',
    part: 'defaults',
    figureId: 'cpu',
    differs:
      'Both have their default intervals, and our frequent heartbeats reveal a silent peer sooner. The sides run one ' +
      'after the other, and the extremes are those of the processes.',
  },
]
