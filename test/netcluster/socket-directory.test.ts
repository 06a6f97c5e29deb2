import { chmod, mkdir, readdir, stat, symlink, utimes, writeFile } from 'node:fs/promises'
import { createServer, type Server } from 'node:net'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { listenOnSocket, SocketDirectory } from '../../lib/netcluster/socket-directory.js'
import { long } from '../fixtures/long.js'
import { Script } from '../fixtures/script.js'
import { socketFolder } from './fixtures/channels.js'
import { isWindows } from '../fixtures/platform.js'

function server(t: Test): Server {
  const made = createServer()
  t.teardown(() => made.close())
  return made
}

t.test('creates the directory with mode 700', { skip: isWindows }, async (t) => {
  const path = join(await socketFolder(t), 'a', 'b')
  await new SocketDirectory(path).withLock(async () => undefined)
  t.equal((await stat(path)).mode & 0o777, 0o700)
  t.strictSame(await readdir(path), [], 'the lock is removed')
})

t.test('rejects a directory that other users can write to', { skip: isWindows }, async (t) => {
  const path = await socketFolder(t)
  await chmod(path, 0o777)
  await t.rejects(
    new SocketDirectory(path).withLock(async () => undefined),
    {
      code: 'ERR_DENIED',
      message: /must be writable only by its owner, got mode 777/,
    },
  )
})

t.test(
  'rejects a default directory that belongs to another user',
  { skip: process.getuid?.() !== 0 && 'needs root' },
  async (t) => {
    const { chown } = await import('node:fs/promises')
    const runtime = await socketFolder(t)
    const before = process.env['XDG_RUNTIME_DIR']
    process.env['XDG_RUNTIME_DIR'] = runtime
    t.teardown(() => {
      if (before === undefined) delete process.env['XDG_RUNTIME_DIR']
      else process.env['XDG_RUNTIME_DIR'] = before
    })
    await new SocketDirectory(undefined).verify()
    await mkdir(join(runtime, 'netcluster'), { mode: 0o700 })
    await new SocketDirectory(undefined).verify()
    await chown(join(runtime, 'netcluster'), 12_345, 12_345)
    const message = /must belong to user 0, got user 12345/
    await t.rejects(new SocketDirectory(undefined).verify(), { code: 'ERR_DENIED', message })
    await t.rejects(
      new SocketDirectory(undefined).withLock(async () => undefined),
      { code: 'ERR_DENIED' },
    )
    process.env['XDG_RUNTIME_DIR'] = await socketFolder(t)
    await symlink(runtime, join(process.env['XDG_RUNTIME_DIR'], 'netcluster'))
    await t.rejects(new SocketDirectory(undefined).verify(), { code: 'ERR_DENIED', message: /must be a directory/ })
  },
)

t.test('withLock() runs only one callback at a time for the same directory', { skip: isWindows }, async (t) => {
  const path = await socketFolder(t)
  let inside = 0
  await Promise.all(
    Array.from({ length: 5 }, () =>
      new SocketDirectory(path).withLock(async () => {
        t.equal(++inside, 1)
        await new Promise((resolve) => setImmediate(resolve))
        inside--
      }),
    ),
  )
})

t.test('removes a stale lock left by a dead process', { skip: isWindows }, async (t) => {
  const path = await socketFolder(t)
  await mkdir(join(path, '.opening'))
  const longAgo = Date.now() / 1_000 - 60
  await utimes(join(path, '.opening'), longAgo, longAgo)
  t.equal(await new SocketDirectory(path).withLock(async () => 'in'), 'in')
  t.strictSame(await readdir(path), [])
})

t.test('creates sockets with mode 600, regardless of the umask', { skip: isWindows }, async (t) => {
  const path = join(await socketFolder(t), 'A.sock')
  const before = process.umask(0)
  t.teardown(() => process.umask(before))
  await listenOnSocket(server(t), path)
  t.equal((await stat(path)).mode & 0o777, 0o600)
  t.equal(process.umask(), 0, 'the umask is restored')
})

long('keeps a socket that is in use, but replaces one left by a killed process', async (t) => {
  const folder = await socketFolder(t)
  const path = join(folder, 'A.sock')
  const script = new Script(t, 'test/netcluster/fixtures/server.ts', [folder])
  t.ok(await script.prints((lines) => lines.includes('ready')))
  await t.rejects(listenOnSocket(server(t), path), { code: 'EADDRINUSE' })
  script.child.kill('SIGSTOP')
  await t.rejects(listenOnSocket(server(t), path), { code: 'EADDRINUSE' }, 'a stopped process still has its socket')
  script.child.kill('SIGKILL')
  await script.ended
  t.ok((await stat(path)).isSocket(), 'the file remains')
  await listenOnSocket(server(t), path)
})

t.test("doesn't remove a file that isn't a socket", { skip: isWindows }, async (t) => {
  const path = join(await socketFolder(t), 'A.sock')
  await writeFile(path, 'precious')
  await t.rejects(listenOnSocket(server(t), path), { code: 'ERR_DENIED', message: /A\.sock is not a socket/ })
  t.equal((await stat(path)).size, 8)
})
