import t from 'tap'
import type { AppendableFile } from '../../../lib/common/disk/directory.js'
import { World } from '../../../simulation/world/world.js'

class Host {
  readonly world
  readonly machine
  directory

  constructor(seed = 1) {
    this.world = new World({ seed })
    this.machine = this.world.addMachine()
    this.directory = this.machine.boot().simulated.directory('./data')
  }

  finish<T>(operation: Promise<T>): Promise<T> {
    this.world.run(5)
    return operation
  }

  restart(): void {
    this.machine.crash(false)
    this.directory = this.machine.boot().simulated.directory('data')
  }

  async save(name: string, text: string): Promise<AppendableFile> {
    const file = await this.finish(this.directory.create(name))
    await this.finish(file.append(Buffer.from(text)))
    await this.finish(file.sync())
    await this.finish(this.directory.sync())
    return file
  }

  async read(name: string): Promise<string> {
    const file = await this.finish(this.directory.open(name))
    return Buffer.from(await this.finish(file.read(0, file.size + 10))).toString()
  }

  async names(): Promise<string> {
    return (await this.finish(this.directory.list())).join()
  }
}

/** Runs `run` with 100 seeds, and returns the distinct results. */
async function outcomes(run: (host: Host) => Promise<string>): Promise<string[]> {
  const results = await Promise.all(Array.from({ length: 100 }, (_, seed) => run(new Host(seed))))
  return [...new Set(results)].toSorted()
}

t.test('a crash preserves synced bytes, and may keep, truncate or zero unsynced ones', async (t) => {
  const texts = await outcomes(async (host) => {
    const file = await host.save('a', 'safe')
    await host.finish(Promise.all([file.sync(), file.append(Buffer.from('xy'))]))
    host.restart()
    return (await host.read('a')).replaceAll('\0', '0')
  })
  for (const text of texts) t.match(text, /^safe([x0][y0]?)?$/)
  for (const text of ['safe', 'safex', 'safexy', 'safe0y']) t.ok(texts.includes(text), text)
})

t.test('a synchronously written file survives a crash', async (t) => {
  const texts = await outcomes(async (host) => {
    host.directory.writeSync('a', [Buffer.from('safe')])
    host.restart()
    return host.read('a')
  })
  t.strictSame(texts, ['safe'])
})

t.test('a crash may undo any file creation, rename or removal since the last directory sync', async (t) => {
  const namesAfter = (syncs: boolean): Promise<string[]> =>
    outcomes(async (host) => {
      await host.save('old', '1')
      await host.finish(host.directory.create('tmp'))
      await host.finish(host.directory.rename('tmp', 'new'))
      await host.finish(host.directory.remove('old'))
      if (syncs) await host.finish(host.directory.sync())
      host.restart()
      return host.names()
    })
  t.strictSame(await namesAfter(false), ['', 'new', 'new,old', 'old', 'old,tmp', 'tmp'])
  t.strictSame(await namesAfter(true), ['new'])
})

t.test('operations of a crashed process have no effect and never settle', async (t) => {
  const host = new Host()
  const { directory } = host
  const inFlight = directory.create('a')
  host.restart()
  directory.writeSync('b', [])
  const late = [directory.create('c'), directory.open('missing')]
  host.world.run(100)
  t.equal(await Promise.race([inFlight, ...late, Promise.resolve('pending')]), 'pending')
  t.equal(await host.names(), '')
})

t.test('an open file stays usable after it is removed, until it is closed', async (t) => {
  const host = new Host()
  const writer = await host.save('a', 'one')
  const reader = await host.finish(host.directory.open('a'))
  await t.rejects(host.finish(host.directory.create('a')), { code: 'EEXIST' })
  await host.finish(host.directory.remove('a'))
  await t.rejects(host.finish(host.directory.sizeOf('a')), { code: 'ENOENT' })
  await host.finish(writer.append(Buffer.from('two')))
  t.equal(reader.size, 3)
  t.equal(Buffer.from(await host.finish(reader.read(2, 3))).toString(), 'etw')
  await host.finish(writer.close())
  await t.rejects(host.finish(writer.sync()), { code: 'EBADF' })
})

t.test('a full disk rejects new files, and fails an append after a partial write', async (t) => {
  const host = new Host()
  const file = await host.save('a', '')
  host.machine.disk.isFull = true
  await t.rejects(host.finish(host.directory.create('b')), { code: 'ENOSPC' })
  await t.rejects(host.finish(file.append(Buffer.alloc(100, 'x'))), { code: 'ENOSPC' })
  host.machine.disk.isFull = false
  await host.finish(file.append(Buffer.from('y')))
  t.match(await host.read('a'), /^x{1,99}y$/)
})

t.test('each machine and each path has its own files', async (t) => {
  const host = new Host()
  await host.save('a', '')
  t.strictSame(await host.finish(host.world.addMachine().boot().simulated.directory('data').list()), [])
  t.strictSame(await host.finish(host.machine.boot().simulated.directory('other').list()), [])
})

t.test("uniqueId() depends on the seed, but does not advance the simulation's random number generator", async (t) => {
  const host = new Host(7)
  const id = host.directory.uniqueId()
  t.match(id, /^[0-9a-f]{16}$/)
  t.equal(id, new Host(7).directory.uniqueId())
  t.not(id, new Host(8).directory.uniqueId())
  host.restart()
  t.not(id, host.directory.uniqueId())
  t.equal(host.world.random.unit(), new World({ seed: 7 }).random.unit())
})
