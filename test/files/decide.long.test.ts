/**
 * Randomized test of three synced directories, with edits, deletions, restarts and volume swaps. To vary the run, set
 * for example `SEED=7 ROUNDS=200`.
 */
import { existsSync, readdirSync, readFileSync, renameSync, rmSync, utimesSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { FileSync } from '../../lib/files/index.js'
import { Telepathine } from '../../lib/telepathine.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { until } from '../fixtures/until.js'
import { emptyFolder, filesOf, swap } from './fixtures/disk.js'

const firstSeed = Number(process.env['SEED'] ?? 1)
const rounds = Number(process.env['ROUNDS'] ?? 120)

interface Machine {
  readonly folder: string
  /**
   * A directory that is swapped with `folder` to simulate a mount or unmount. It holds the contents that are currently
   * not visible: either the volume or the underlying mount point.
   */
  readonly hidden: string
  readonly stateDirectory: string
  running: { readonly peer: Telepathine; readonly sync: FileSync } | undefined
}

t.setTimeout(fileTimeoutMs)

for (const seed of [firstSeed, firstSeed + 1]) {
  t.test(`never loses file contents without reporting a conflict, with seed ${seed}`, async (t) => {
    let state = seed * 7_919
    const below = (count: number): number => (state = (state * 48_271) % 2_147_483_647) % count
    const hub = await new Telepathine(0).start().ready()
    t.teardown(() => hub.stop())
    const machines: Machine[] = []
    /**
     * `unreplaced` holds the file contents that no user has overwritten or deleted. `reported` holds the file contents
     * that were saved and reported after a conflict.
     */
    const [unreplaced, reported] = [new Set<string>(), new Set<string>()]
    const start = async (machine: Machine): Promise<void> => {
      const peer = await new Telepathine(0, [hub.name]).start().ready()
      const sync = new FileSync(peer, machine.folder, { settleMS: 5, stateDirectory: machine.stateDirectory })
      sync.on('error', ({ code, path }: NodeJS.ErrnoException) => {
        if (code === 'ERR_DENIED' && path !== undefined) reported.add(readFileSync(path, 'utf8'))
      })
      machine.running = { peer, sync: await sync.ready() }
    }
    const stop = async (machine: Machine): Promise<void> => {
      await machine.running?.sync.close()
      await machine.running?.peer.stop()
      machine.running = undefined
    }
    for (let count = 0; count < 3; count++) {
      const machine = {
        folder: await emptyFolder(t),
        hidden: await emptyFolder(t),
        stateDirectory: await emptyFolder(t),
        running: undefined,
      }
      machines.push(machine)
      await start(machine)
    }
    const drafts = await emptyFolder(t)
    try {
      for (let round = 0; round < rounds; round++) {
        const machine = machines[below(3)] as Machine
        const [path, kind] = [join(machine.folder, `file ${below(12)}`), below(11)]
        if (kind < 2) {
          await (machine.running ? stop(machine) : start(machine))
          continue
        }
        if (kind === 10) {
          swap(machine.folder, machine.hidden)
          continue
        }
        if (existsSync(path)) unreplaced.delete(readFileSync(path, 'utf8'))
        if (kind < 4) {
          rmSync(path, { force: true })
        } else {
          const draft = join(drafts, 'draft')
          writeFileSync(draft, `round ${round}`)
          if (kind < 7) utimesSync(draft, 1_000, 1_000)
          renameSync(draft, path)
          unreplaced.add(`round ${round}`)
        }
        await sleep(below(3) * 15)
      }
      for (const machine of machines) if (!machine.running) await start(machine)
      const printOf = async ({ folder }: Machine) => JSON.stringify(Object.entries(await filesOf(folder)).sort())
      const agree = () => until(async () => new Set(await Promise.all(machines.map(printOf))).size === 1)
      await agree()
      // Swap each hidden directory back in, because it may contain edits that were never synced.
      for (const { folder, hidden } of machines) {
        swap(folder, hidden)
        await agree()
      }
    } finally {
      for (const machine of machines) await stop(machine)
    }
    const left = machines.flatMap(({ folder }) =>
      readdirSync(folder).map((name) => readFileSync(join(folder, name), 'utf8')),
    )
    t.strictSame(
      [...unreplaced].filter((text) => !left.includes(text) && !reported.has(text)),
      [],
    )
    t.ok(reported.size > 0, `${reported.size} conflicts were among the changes`)
  })
}
