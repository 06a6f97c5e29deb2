/**
 * Randomized test of three synced directories, with edits, restores and restarts. To vary the run, set for example
 * `SEED=7 ROUNDS=200`.
 */
import { cpSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import { FileSync } from '../../lib/files/index.js'
import { Telepathine } from '../../lib/telepathine.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, swap, trashed } from './fixtures/disk.js'

const seed = Number(process.env['SEED'] ?? 1)
const rounds = Number(process.env['ROUNDS'] ?? 100)

/**
 * A peer with a simulated user. It records every file that changes or disappears without the user having touched it.
 */
class Desk {
  readonly folder: string
  readonly stateDirectory: string
  readonly backups: string[] = []
  /** The files that the library has replaced or removed, as `name=contents`. */
  readonly replaced = new Set<string>()
  running: { readonly peer: Telepathine; readonly sync: FileSync } | undefined
  #seen: string[] = []

  constructor(home: string) {
    this.folder = join(home, 'folder')
    this.stateDirectory = join(home, 'state')
    mkdirSync(this.folder)
  }

  get files(): string[] {
    const names = readdirSync(this.folder).filter((name) => name.startsWith('file'))
    return names.sort().map((name) => `${name}=${readFileSync(join(this.folder, name), 'utf8')}`)
  }

  act(change?: () => void): void {
    const { files } = this
    for (const file of this.#seen) if (!files.includes(file)) this.replaced.add(file)
    change?.()
    this.#seen = this.files
  }

  async start(hub: string): Promise<void> {
    const peer = await new Telepathine(0, [hub]).start().ready()
    const sync = new FileSync(peer, this.folder, { settleMS: 5, stateDirectory: this.stateDirectory })
    for (const event of ['written', 'removed', 'error'] as const) sync.on(event, () => this.act())
    this.running = { peer, sync: await sync.ready() }
  }

  async stop(): Promise<void> {
    await this.running?.sync.close()
    await this.running?.peer.stop()
    this.running = undefined
    this.act()
  }
}

t.setTimeout(fileTimeoutMs)

t.test(`the trash contains every version that FileSync replaced, with seed ${seed}`, async (t) => {
  let state = seed * 7_919
  const below = (count: number): number => (state = (state * 48_271) % 2_147_483_647) % count
  const copy = (from: string, to: string) =>
    cpSync(from, to, { recursive: true, preserveTimestamps: true, filter: (path) => !path.includes('-partial-') })
  await using hub = await new Telepathine(0).start().ready()
  const desks = await Promise.all([1, 2, 3].map(async () => new Desk(await emptyFolder(t))))
  const agree = () =>
    until(() => new Set(desks.filter(({ running }) => running).map(({ files }) => files.join())).size < 2)
  try {
    for (const desk of desks) await desk.start(hub.name)
    for (let round = 0; round < rounds; round++) {
      const desk = desks[below(3)] as Desk
      const { folder, backups } = desk
      const [path, kind, fresh] = [join(folder, `file ${below(5)}`), below(12), `${folder}-${round}`]
      const backup = backups[below(backups.length || 1)]
      if (kind < 3 && !desk.running) await desk.start(hub.name)
      else if (kind === 0) await desk.stop()
      else if (kind < 7) desk.act(() => writeFileSync(path, `round ${round}`))
      else if (kind === 7) desk.act(() => rmSync(path, { force: true }))
      else if (kind === 8 || backup === undefined) {
        copy(folder, fresh)
        backups.push(fresh)
      } else if (kind === 9) desk.act(() => copy(backup, folder))
      else {
        if (kind === 10) copy(backup, fresh)
        desk.act(() => swap(folder, kind === 10 ? fresh : backup))
      }
      if (below(2) === 0) await agree()
    }
    for (const desk of desks) if (!desk.running) await desk.start(hub.name)
    await agree()
  } finally {
    for (const desk of desks) await desk.stop()
  }
  for (const { replaced, stateDirectory } of desks) {
    const kept = await trashed(stateDirectory)
    t.ok(replaced.size > 0, `${replaced.size} contents were replaced`)
    t.strictSame(
      [...replaced].filter((file) => !kept.includes(file)),
      [],
    )
  }
})
