// A cron without a leader: at each scheduled time, one of the peers runs the job. Start it in several shells:
//
//   node examples/cron.js                             the first peer
//   node examples/cron.js 0 :9000                     any number of others
//
// Each peer ranks all live peers by a hash of the scheduled time and their names. The first in rank runs the job and
// publishes that it is done. If that takes too long, the next in rank runs it. Clocks should agree to about a second.
//
// Guarantees and limits:
//
// - While all peers agree on who is alive, each job runs once. If its peer dies, the next in rank takes over.
// - A job can run TWICE: in a partition, once on each side; while peers still learn that one has joined or died; and if
//   a peer dies or stalls between the job and the message that it is done.
// - A job does not run if all peers are down at its time, and it is not made up for later.
//
// So make the job idempotent. For example, use the scheduled time as a key ("the report of 12:05"), and let the storage
// refuse a second write. Exactly-once effects need such a storage with any scheduler.
import { createHash } from 'node:crypto'
import { Telepathine } from 'telepathine'

const [port = '9000', ...seeds] = process.argv.slice(2)
const everyMs = Number(process.env.EVERY_SECONDS ?? 5) * 1_000
const address = process.env.ADDRESS ?? '127.0.0.1'
const network = process.env.NETWORK_KEY // Required if ADDRESS isn't loopback.
/** How long each peer waits for the one before it in rank. Must be longer than the job takes. */
const patienceMs = Number(process.env.PATIENCE_SECONDS ?? 3) * 1_000
if (!(everyMs > 0 && patienceMs > 0)) throw new RangeError('EVERY_SECONDS and PATIENCE_SECONDS must be numbers above 0')
/** How long the peers remember that a job is done. Later than that, a peer does not run it. */
const memoryMs = 10 * Math.max(everyMs, patienceMs)

const options = { address, network, cluster: 'cron', stopOnSignals: true }
const peer = await new Telepathine(Number(port), seeds, options).start().ready()
console.log(`${peer.name} is up`)
peer.on('peer:start', (name) => console.log(`${name} takes part`))
peer.on('peer:stop', (name) => console.log(`${name} is gone`))

async function job(time) {
  console.log(`${new Date(time).toISOString()} done by ${peer.name}`)
}

/** Scheduled times whose job is done, as far as this peer knows. */
const done = new Set()
peer.know('done:*', (who, time) => done.add(time))

function rank(time) {
  const hash = (name) => createHash('sha256').update(`${time} ${name}`).digest('hex')
  return [peer.name, ...peer.livePeers()].sort((a, b) => (hash(a) < hash(b) ? -1 : 1))
}

async function run(time) {
  if (done.has(time) || Date.now() >= time + memoryMs) return
  const myTurn = time + rank(time).indexOf(peer.name) * patienceMs
  if (Date.now() < myTurn) {
    // check again earlier: if a peer in front dies, this one moves up
    at(Math.min(Date.now() + patienceMs, myTurn), () => start(time))
    return
  }
  done.add(time)
  await job(time)
  peer.set(`done:${time}`, time, Date.now() + memoryMs)
}

function start(time) {
  run(time).catch((error) => console.error(`${time}: ${error.message}`))
}

/** `setTimeout` alone fires at once for more than 24 days, and does not follow a clock that is set. */
function at(time, act) {
  setTimeout(() => (Date.now() < time ? at(time, act) : act()), Math.max(0, Math.min(time - Date.now(), 60_000)))
}

function next() {
  const time = Math.ceil((Date.now() + 1) / everyMs) * everyMs
  at(time, () => {
    start(time)
    for (const old of done) if (old + memoryMs < time) done.delete(old)
    next()
  })
}
// before it has joined, a peer ranks only itself
await peer.joined()
next()
