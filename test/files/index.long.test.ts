// Tests a rolling upgrade and rollback, using real peers on loopback.
import { rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { isDeepStrictEqual } from 'node:util'
import t from 'tap'
import * as files from '../../lib/files/index.js'
import { Telepathine } from '../../lib/index.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { previousRelease, releasedPackage } from '../fixtures/release.js'
import { freePorts } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf } from './fixtures/disk.js'

t.setTimeout(fileTimeoutMs)

const lib = join(await releasedPackage(), 'dist/lib')
const current = { ...files, Telepathine }
const old = { ...(await import(`${lib}/index.js`)), ...(await import(`${lib}/files/index.js`)) } as typeof current

t.test(`peers are upgraded from ${previousRelease.version} and rolled back without losing a change`, async (t) => {
  const port = await freePorts(3)
  const seeds = [0, 1, 2].map((i) => `127.0.0.1:${port + i}`)
  const dirs = await Promise.all(
    seeds.map(async () => ({ sync: await emptyFolder(t), input: await emptyFolder(t), output: await emptyFolder(t) })),
  )
  const errors: unknown[] = []
  const start = async (i: number, library: typeof current): Promise<() => Promise<void>> => {
    const peer = await new library.Telepathine(port + i, seeds).start().ready()
    const shares = [
      new library.FileSync(peer, dirs[i]!.sync, { settleMS: 20, keyPrefix: 'synced:' }),
      new library.FileInput(peer, dirs[i]!.input, { settleMS: 20 }),
      new library.FileOutput(peer, dirs[i]!.output),
    ]
    for (const share of shares) share.on('error', (error) => errors.push(error))
    const stop = () => Promise.all(shares.map((share) => share.close())).then(() => peer.stop())
    t.teardown(stop)
    await Promise.all(shares.map((share) => share.ready()))
    return stop
  }

  /** The current contents of all files. Each name starts with the index of the peer that writes it. */
  const written = new Map<string, string>()
  const change = (i: number, suffix: string, text: string | undefined): void => {
    const name = `${i}-${suffix}`
    if (text === undefined) written.delete(name)
    else written.set(name, text)
    for (const dir of [dirs[i]!.sync, dirs[i]!.input]) {
      if (text === undefined) rmSync(join(dir, name))
      else writeFileSync(join(dir, name), text)
    }
  }
  /** Waits until the files whose names match `pattern` are up to date in all directories. */
  const converged = async (pattern: RegExp): Promise<void> => {
    const pick = (all: Iterable<[string, string]>) => new Map([...all].filter(([name]) => pattern.test(name)))
    for (const [i, { sync, output }] of dirs.entries()) {
      // A `FileOutput` doesn't receive its own peer's files.
      const remote = pick([...written].filter(([name]) => !name.startsWith(`${i}-`)))
      await until(async () => isDeepStrictEqual(pick(Object.entries(await filesOf(sync))), pick(written)))
      await until(async () => isDeepStrictEqual(pick(Object.entries(await filesOf(output))), remote))
    }
  }

  const stops = await Promise.all(seeds.map((_, i) => start(i, old)))
  // Files are created and edited in all directories, including those of a peer that is down. Each step reuses a few
  // names, because otherwise a slow machine would accumulate files faster than it can sync them.
  let [step, tick] = [0, 0]
  const traffic = setInterval(() => {
    change(tick % dirs.length, `traffic-${step}-${tick % 4}`, String(tick++))
  }, 200)
  t.teardown(() => clearInterval(traffic))
  for (const library of [current, old]) {
    for (const i of seeds.keys()) {
      step++
      const neighbor = (i + 1) % dirs.length
      change(neighbor, 'step-deleted', 'soon gone')
      for (const each of seeds.keys()) change(each, 'step-edited', `before ${tick}`)
      await converged(/-step-/)
      await stops[i]!()
      change(neighbor, 'step-deleted', undefined)
      for (const each of seeds.keys()) change(each, 'step-edited', `while down ${tick}`)
      stops[i] = await start(i, library)
      await converged(/-step-/)
    }
  }
  clearInterval(traffic)
  await converged(/./)
  t.ok(tick >= dirs.length, 'every peer wrote files')
  await Promise.all(stops.map((stop) => stop()))
  t.strictSame(errors, [], 'without conflicts or other errors')
})
