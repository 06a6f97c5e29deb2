import { chmod, mkdtemp, readdir, rm, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { openQueue } from '../../../lib/work/index.js'

const skip = process.platform === 'win32'
const files = ['data.mdb', 'lock.mdb']

/** Creates a directory that everyone can list, and sets the umask until the test ends. */
async function publicDirectory(t: Test, umask: number): Promise<string> {
  const dir = await mkdtemp(join(tmpdir(), 'telepathine-queue-'))
  const before = process.umask(umask)
  t.teardown(() => (process.umask(before), rm(dir, { recursive: true, force: true })))
  await chmod(dir, 0o755)
  return dir
}

function modesOf(dir: string, names: readonly string[]): Promise<number[]> {
  return Promise.all(names.map(async (name) => (await stat(join(dir, name))).mode & 0o777))
}

t.test("a queue's files and backup are closed to other users, but not to the group", { skip }, async (t) => {
  const dir = await publicDirectory(t, 0o002)
  await using queue = await openQueue(`file:${dir}`)
  t.strictSame(await modesOf(dir, files), [0o660, 0o660])
  const sockets = (await readdir(dir)).filter((name) => name.endsWith('.sock'))
  t.strictSame(
    await modesOf(dir, sockets),
    sockets.map(() => 0o770),
  )
  await queue.backup(join(dir, 'copy'))
  t.strictSame(await modesOf(dir, ['copy', 'copy/data.mdb']), [0o700, 0o660])
})

t.test('opening a queue closes its existing files, unless they are world-writable', { skip }, async (t) => {
  const dir = await publicDirectory(t, 0o022)
  const first = await openQueue(`file:${dir}`)
  await first.store('s').set('key', 'value')
  await first.close()
  for (const [before, after] of [
    [0o644, 0o640],
    [0o664, 0o660],
    [0o600, 0o600],
    [0o666, 0o666],
  ] as const) {
    for (const name of files) await chmod(join(dir, name), before)
    await using queue = await openQueue(`file:${dir}`)
    t.strictSame(await modesOf(dir, files), [after, after])
    t.equal(await queue.store('s').get('key'), 'value')
  }
})
