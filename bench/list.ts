/** One benchmark script. */
export interface Entry {
  readonly name: string
  readonly about: string
  /** Estimated duration on two cores, without and with rivals. The duration of the last run takes precedence. */
  readonly seconds: readonly [alone: number, withRivals: number]
}

/** All benchmark scripts, in the order of bench/RESULTS.md. */
export const list: readonly Entry[] = [
  { name: 'spread', about: 'until all know each other, and what one of them sets', seconds: [300, 560] },
  { name: 'shared', about: 'a value that all can change, until the last knows it', seconds: [350, 400] },
  { name: 'death', about: 'until a killed or silent process is noticed', seconds: [140, 400] },
  { name: 'idle', about: 'what peers cost that have nothing to say', seconds: [130, 420] },
  { name: 'steady', about: 'whether busy peers take each other for dead', seconds: [70, 70] },
  { name: 'events', about: 'say to hear, to one and to four', seconds: [60, 180] },
  { name: 'calls', about: 'calls between processes', seconds: [110, 190] },
  { name: 'queue', about: 'durable jobs, which outlive all processes', seconds: [150, 200] },
  { name: 'postgres', about: 'durable jobs and locks on PostgreSQL', seconds: [110, 260] },
  { name: 'once', about: 'locks and schedules of several processes', seconds: [50, 110] },
  { name: 'entities', about: 'one live object for each key, with a queue', seconds: [120, 120] },
  { name: 'socketio', about: 'three Socket.IO servers that act as one', seconds: [45, 120] },
  { name: 'join', about: 'a newcomer to 100,000 keys', seconds: [30, 40] },
  { name: 'keyspace', about: 'memory of keys and of peers', seconds: [70, 150] },
  { name: 'growth', about: 'the cost at ten times the schedules, names, jobs and patterns', seconds: [80, 80] },
  { name: 'stalls', about: 'the longest turn of the event loop beside much state', seconds: [580, 580] },
  { name: 'large', about: 'a megabyte at once', seconds: [10, 10] },
  { name: 'channels', about: 'channels by way of a server', seconds: [40, 40] },
  { name: 'install', about: 'the size of the package, and the time to load it', seconds: [60, 70] },
  { name: 'simulator', about: 'virtual time of a large cluster', seconds: [40, 40] },
  { name: 'micro', about: 'by part: what each costs by itself', seconds: [65, 65] },
]
