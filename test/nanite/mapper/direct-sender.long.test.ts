/**
 * Usage: `direct-sender.long.test.ts [seed] [rounds]`. A seed reproduces the faults and their order, but not their
 * timing.
 */
import { mkdir, mkdtemp, rm } from 'node:fs/promises'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import t from 'tap'
import { seededRandom } from '../../../lib/common/pure/random.js'
import { sample } from '../../../lib/work/routing/selection.js'
import { bundle } from '../../fixtures/bundle.js'
import { waitTimeoutMs } from '../../fixtures/limits.js'
import { freePorts, Script, projectRoot } from '../../fixtures/script.js'
import { Ledger, type Accepted } from '../fixtures/ledger.js'

const [seed = 1, rounds = 1] = process.argv.slice(2).map(Number)
const roles = ['agent', 'agent', 'mapper', 'mapper'] as const
const faults = [
  ['agent', 'SIGTERM'],
  ['agent', 'SIGKILL'],
  ['mapper', 'SIGTERM'],
  ['mapper', 'SIGKILL'],
] as const

t.setTimeout(300_000 * rounds)

t.test(
  `every push and request runs or is reported as lost while processes stop and crash (seed ${seed})`,
  {
    timeout: 300_000 * rounds,
  },
  async (t) => {
    const random = seededRandom(seed)
    // The bundle goes under node_modules so that it can resolve its dependencies.
    const cache = join(projectRoot, 'node_modules/.cache')
    await mkdir(cache, { recursive: true })
    const folder = await mkdtemp(join(cache, 'nanite-'))
    t.teardown(() => rm(folder, { recursive: true, force: true }))
    const memberPath = await bundle(join(import.meta.dirname, '../fixtures/member.ts'), join(folder, 'member.mjs'))
    const firstPort = await freePorts(roles.length)
    const addresses = roles.map((_, i) => `127.0.0.1:${firstPort + i}`)
    const killed = new Set<string>()
    let started = 0

    const start = async (i: number): Promise<{ name: string; script: Script }> => {
      const name = `${roles[i]}${started++}`
      const args = [roles[i], name, random.below(2 ** 31), folder, firstPort + i, ...addresses.toSpliced(i, 1)]
      const script = new Script(t, memberPath, args.map(String), {}, [], [])
      if (!(await script.prints((lines) => lines.includes('ready')))) throw new Error(script.stderr)
      return { name, script }
    }
    const members = await Promise.all(roles.map((_, i) => start(i)))
    const end = async (i: number, signal: NodeJS.Signals): Promise<void> => {
      const { name, script } = members[i]!
      if (signal === 'SIGKILL') killed.add(name)
      script.child.kill(signal)
      t.strictSame(
        [await script.ended, script.stderr],
        [signal === 'SIGKILL' ? null : 0, ''],
        `${name} exits on ${signal}`,
      )
    }

    /**
     * Waits until every push and request accepted so far has an outcome, except those that a killed mapper still held.
     */
    const settle = async (isDue: (accepted: Accepted) => boolean = () => true): Promise<void> => {
      const isExcused = ({ mapper, isHandedOver }: Accepted): boolean => killed.has(mapper) && !isHandedOver
      let open = new Ledger(folder).accepted.filter((each) => isDue(each) && !isExcused(each))
      for (const endAt = Date.now() + waitTimeoutMs; ; await sleep(200)) {
        const ledger = new Ledger(folder)
        open = open.filter((each) => !ledger.isSettled(each))
        if (open.length === 0) return
        if (Date.now() > endAt) throw new Error(`${open.length} have no outcome, as ${JSON.stringify(open[0])}`)
      }
    }

    for (let round = 0; round < rounds; round++) {
      for (const [role, signal] of sample(faults, faults.length, random)) {
        const i = roles.indexOf(role) + random.below(2)
        // Before killing an agent, wait until it has run the pushes from mappers that have already exited. If the kill
        // lost those pushes, no process would be left to report it.
        const isAgentKilled = role === 'agent' && signal === 'SIGKILL'
        if (isAgentKilled) await settle(({ mapper }) => members.every(({ name }) => name !== mapper))
        await sleep(150 + random.below(400))
        await end(i, signal)
        ;[members[i]] = await Promise.all([start(i), isAgentKilled && settle(({ kind }) => kind === 'pushed')])
      }
    }
    await Promise.all([end(2, 'SIGTERM'), end(3, 'SIGTERM')])
    await settle()
    await Promise.all([end(0, 'SIGTERM'), end(1, 'SIGTERM')])

    const ledger = new Ledger(folder)
    const idsOf = (isWrong: (accepted: Accepted) => boolean): string[] =>
      ledger.accepted
        .filter(isWrong)
        .slice(0, 10)
        .map(({ id }) => id)
    const ran = (id: string): number => ledger.count('ran', id)
    t.strictSame(ledger.errors, [])
    t.strictSame(
      idsOf(({ id, kind }) => kind !== 'stored' && ran(id) > 1),
      [],
      'none runs twice',
    )
    t.strictSame(
      idsOf(({ id }) => ledger.count('unrun', id) > 0 && ran(id) > 0),
      [],
      'a certain loss has not run',
    )
    t.strictSame(
      idsOf(({ id }) => ledger.count('answered', id) > ran(id)),
      [],
      'every request with a response has run',
    )
    t.strictSame(
      idsOf(({ id, kind, isHandedOver }) => kind === 'stored' && isHandedOver && ran(id) === 0),
      [],
    )
    t.ok(ledger.total('ran') > ledger.total('answered') && ledger.total('answered') > 0, 'pushes and requests have run')
    const words = ['pushed', 'stored', 'requested', 'ran', 'answered', 'doubtful', 'unrun']
    t.comment(words.map((word) => `${ledger.total(word)} ${word}`).join(', '))
  },
)
