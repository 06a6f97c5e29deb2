import { spawnSync } from 'node:child_process'
import { closeSync, existsSync, fstatSync, openSync, readdirSync } from 'node:fs'
import t from 'tap'
import { createLivenessLocks } from '../../../lib/queue/lmdb/liveness-locks.js'
import { SiblingProcesses } from '../../../lib/queue/lmdb/sibling-processes.js'
import { TransactionGate } from '../../../lib/queue/lmdb/open-coordinator.js'
import { until } from '../../fixtures/until.js'
import { folder } from '../fixtures/neighbour.js'
import { isWindows } from '../../fixtures/platform.js'

const failure = (code: string): Error => Object.assign(new Error(code), { code })

/** Simulates macOS file locks, following the description of O_SHLOCK and O_EXLOCK in open(2). */
function macOS() {
  const [shared, exclusive] = [0x10, 0x20]
  const held = new Map<string, number>()
  const system = { refusals: 0, held, open }
  function open(path: string, flags: number): number {
    if (held.has(path) && existsSync(path) && (flags & (shared | exclusive)) !== 0) {
      system.refusals++
      throw failure('EAGAIN')
    }
    const file = openSync(path, flags & ~(shared | exclusive))
    if ((flags & exclusive) !== 0) held.set(path, file)
    return file
  }
  return system
}

t.test('on macOS, a process is considered alive while it holds its file lock', { skip: isWindows }, async (t) => {
  const [path, system, id] = [await folder(t), macOS(), 'the_other_id']
  const locks = createLivenessLocks('darwin', system.open)
  const neighbours = new SiblingProcesses(path, new TransactionGate(), locks)
  t.teardown(() => neighbours.close())
  await neighbours.listen()
  // Create a socket that refuses connections, as one with a full backlog does on macOS.
  const socket = neighbours.sockets.addressOf(id)
  const listenAndDie = 'net.createServer().listen(process.argv[1], () => process.kill(process.pid, 9))'
  spawnSync(process.execPath, ['--eval', listenAndDie, socket], { env: {} })
  locks?.hold(socket)
  const dead: string[] = []
  neighbours.connectTo([id], { onNotice: () => undefined, onProcessDied: (each) => dead.push(each) })
  await until(() => system.refusals + dead.length > 0)
  t.strictSame(dead, [])
  closeSync(system.held.get(`${socket}.lock`) as number)
  system.held.delete(`${socket}.lock`)
  await until(() => dead.length > 0)
  t.strictSame(dead, [id])
  t.ok(fstatSync(system.held.get(`${neighbours.sockets.addressOf(neighbours.id)}.lock`) as number), 'its own lock')
  neighbours.close()
  t.strictSame(
    readdirSync(path).filter((name) => name.endsWith('.lock')),
    [],
  )
})

t.test('isHeld() is false if the file is missing or locks are unsupported, and true on other errors', async (t) => {
  const socket = `${await folder(t)}/socket`
  const failing = (code: string) =>
    createLivenessLocks('darwin', () => {
      throw failure(code)
    })
  t.strictSame(
    ['ENOENT', 'ENOTSUP', 'EMFILE'].map((code) => failing(code)?.isHeld(socket)),
    [false, false, true],
  )
  t.doesNotThrow(() => failing('ENOTSUP')?.hold(socket)())
  t.equal(createLivenessLocks('linux'), undefined)
})
