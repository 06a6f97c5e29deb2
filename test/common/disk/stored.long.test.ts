import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { x as extract } from 'tar'
import { ManifestVerifier } from '../../../lib/apps/bundle/manifest.js'
import { CommandStore } from '../../../lib/apps/rollout/command-store.js'
import { VersionStore } from '../../../lib/apps/bundle/version-store.js'
import { defineEntity, Entities } from '../../../lib/entities/index.js'
import { Snapshot } from '../../../lib/host/snapshot.js'
import * as telepathine from '../../../lib/index.js'
import * as telepathineWork from '../../../lib/work/index.js'
import { signedApp } from '../../apps/fixtures/hosts.js'
import { deployKeys } from '../../apps/fixtures/keys.js'
import { telepathine as runCommand } from '../../cli/fixtures/run.js'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { releasedPackage, releases } from '../../fixtures/release.js'
import { childEnv, loaderFlags } from '../../fixtures/script.js'
import { until } from '../../fixtures/until.js'
import { World } from '../../fixtures/world.js'
import { noPostgres, postgres, runClient } from '../../queue/fixtures/postgres.js'
import { asRole, createRoles, outdatedDumps, restoreDump, runScript } from '../../queue/postgres/fixtures/dumps.js'
import { copyOf, unwritten, written } from '../fixtures/written.js'

t.setTimeout(fileTimeoutMs)

/** Whether a release is 1.2.0 or later, and so supports PostgreSQL, entities and schedules with IDs. */
const isLater = ({ commit }: { commit: string }): boolean => releases.slice(2).some((each) => each.commit === commit)

/** Whether a stored queue contains the features that were added in 1.1.0. */
type Additions = 'absent' | 'used'

/** Imports a module of the previous release. */
async function importReleased<Module>(path: string): Promise<Module> {
  return (await import(join(await releasedPackage(), 'dist/lib', path))) as Module
}

/** Opens a queue written by `fixtures/queue-writer.ts`, checks its stored outcomes, and runs its remaining jobs. */
async function finishJobs(
  t: Test,
  folder: string,
  { Telepathine }: typeof telepathine,
  { Dispatcher, openQueue }: typeof telepathineWork,
  additions: Additions,
  url = `file://${folder}`,
): Promise<telepathineWork.Dispatcher> {
  const tokens = JSON.parse(await readFile(join(folder, 'tokens.json'), 'utf8')) as Record<string, string>
  const token = (name: string): string => tokens[name] as string
  const large = 'x'.repeat(300_000)
  const queue = await openQueue(url)
  const peer = await new Telepathine(0).start().ready()
  const work = new Dispatcher(peer, { queue })
  t.teardown(async () => {
    await work.stop()
    await queue.close()
    await peer.stop()
  })
  t.match(await work.peek(token('done')), { value: { n: 42 } })
  t.match(await work.peek(token('doneLarge')), { value: large })
  t.equal(await work.enqueue('done', 'again', { key: 'answer' }), token('done'), 'its key is known')
  const [letter] = await work.dead('dead')
  t.match(letter, { token: token('dead'), input: 'a page', attempts: 1, error: { message: 'no ink' } })

  for (const name of ['job', 'held', 'dead']) {
    work.serve(name, (input, { attempt }) => [input, attempt], { durable: true })
  }
  const outcomeOf = (name: string): Promise<unknown> => work.outcome(token(name), { timeout: 20_000 })
  t.strictSame(await outcomeOf('waiting'), ['waiting', 1])
  t.strictSame(await outcomeOf('large'), [large, 1])
  t.strictSame(await outcomeOf('delayed'), ['delayed', 1])
  t.strictSame(await outcomeOf('held'), ['held', 2], 'its worker was killed')
  t.equal(await work.retry(token('dead')), true)
  t.strictSame(await outcomeOf('dead'), ['a page', 1])
  if (additions === 'used') await useAdditions(t, work, queue, token)
  t.strictSame(await work.queues(), [], 'nothing else is left')
  return work
}

/** Checks that the data types added in 1.2.0 can be read: entity state, and a schedule with an ID. */
async function findEntityAndSchedule(t: Test, work: telepathineWork.Dispatcher): Promise<void> {
  const Room = defineEntity('room', { state: (): string[] => [], methods: { posts: (room) => room.state } })
  t.strictSame(await new Entities(work, Room).get('tea').posts(), ['hello'])
  const schedule = (await work.schedules()).find(({ id }) => id === 'sales')
  t.match(schedule, { name: 'weekly', when: '0 8 * * MON', isPaused: true })
}

/**
 * Checks that the queue features added in 1.1.0 can be read and used: locks, schedules, paused job names, rate limits,
 * and jobs in format version 2. Leaves no jobs in the queue.
 */
async function useAdditions(
  t: Test,
  work: telepathineWork.Dispatcher,
  queue: telepathineWork.Queue,
  token: (name: string) => string,
): Promise<void> {
  const outcomeOf = (name: string): Promise<unknown> => work.outcome(token(name), { timeout: 20_000 })
  const infoOf = async (name: string): Promise<unknown> => (await work.queues()).find((info) => info.name === name)
  // The process that wrote this queue had a clock that was ahead. New fencing tokens can therefore be higher than the
  // old ones only if the stored tokens were read.
  for (const name of ['released', 'held']) {
    t.ok(await queue.lock(name, (hold) => hold.token > Number(token(`${name}Lock`))), `token of the ${name} lock`)
  }

  t.match(await infoOf('paused'), { waiting: 1, isPaused: true })
  t.match(await infoOf('limited'), { waiting: 1, perSecond: 5 })
  await work.resume('paused')
  for (const name of ['paused', 'limited', 'before']) work.serve(name, (input) => input, { durable: true })
  t.equal(await outcomeOf('paused'), 'paused')
  t.equal(await outcomeOf('limited'), 'limited')
  await work.limit('limited', Infinity)

  work.serve('timed', (_, { signal }) => once(signal, 'abort'), { durable: true })
  await t.rejects(outcomeOf('timed'), { code: 'ERR_HANDLER', message: 'the attempt took longer than 1 ms' })
  t.match(await work.dead('timed'), [{ token: token('timed') }])
  t.equal(await outcomeOf('before'), 'before')
  // Start this worker only after the `before` job has finished. If a job with an old enqueue time is picked up before
  // its dependency finishes, it is postponed for a long time.
  work.serve('after', (input) => input, { durable: true })
  t.equal(await outcomeOf('after'), 'after')
  await t.rejects(outcomeOf('afterFailure'), { message: new RegExp(token('timed')) })
  for (const name of ['timed', 'afterFailure']) t.equal(await work.discard(token(name)), true)

  const scheduleOf = async (name: string) => (await work.schedules()).find((info) => info.name === name)
  t.match(await scheduleOf('nightly'), { when: '0 3 * * *', timeZone: 'Europe/Berlin', isPaused: true })
  work.serve('once', (input, { key }) => [input, key], { durable: true })
  await until(async () => (await scheduleOf('once'))?.lastToken !== undefined)
  const missed = await work.outcome((await scheduleOf('once'))?.lastToken as string, { timeout: 20_000 })
  t.strictSame(missed, ['missed', 'schedule:2025-06-01T00:00:00.000Z'])
}

for (const { version, commit } of releases) {
  t.test(`reads all files written by release ${version}`, async (t) => {
    const folder = await copyOf(t, commit.slice(0, 7))
    const snapshot = new Snapshot(join(folder, 'snapshot.json'), new World().clock, unwritten, t.error)
    t.match(await snapshot.load(), { incarnation: /^17\d{11}$/, peers: ['127.0.0.1:21901'] })

    const verifier = new ManifestVerifier([await readFile(join(folder, 'deploy.key.pub'), 'utf8')], 'telepathine')
    const store = new VersionStore(join(folder, 'apps'), verifier, () => false)
    await store.open()
    t.strictSame(
      store.versions('wordcount').map(({ manifest }) => manifest.version),
      [2, 1],
    )
    const [last] = store.all
    t.match(await readFile(join(await store.ensureUnpacked(last!.manifest), 'counter.js'), 'utf8'), 'version: 2')

    const orders = new CommandStore(join(folder, 'apps/orders.json'))
    await orders.load(Date.UTC(2026))
    t.match(orders.all.get('wordcount/counter'), { want: { run: true, version: 2, hash: last!.hash }, isProven: true })
  })
}

for (const { version, commit } of releases) {
  t.test(`runs the jobs and reads the results in a file queue written by release ${version}`, async (t) => {
    const folder = t.testdir()
    await extract({ file: join(written, commit.slice(0, 7), 'queue.tar.gz'), cwd: folder })
    const additions = version === '1.0.0' ? 'absent' : 'used'
    const work = await finishJobs(t, folder, telepathine, telepathineWork, additions)
    if (isLater({ commit })) await findEntityAndSchedule(t, work)
  })
}

t.test('restored PostgreSQL dumps', { skip: noPostgres ?? false, timeout: fileTimeoutMs }, async (t) => {
  const server = await postgres()
  t.teardown(() => server.remove())
  await createRoles(server)
  const readEverything = async (t: Test, folder: string, url: string): Promise<void> =>
    findEntityAndSchedule(t, await finishJobs(t, folder, telepathine, telepathineWork, 'used', url))

  for (const { version } of releases.filter(isLater)) {
    await t.test(`the schema's owner reads everything in a queue from release ${version}`, async (t) => {
      const { schema, folder } = await restoreDump(t, server, version)
      await readEverything(t, folder, asRole(schema, 'keeper').url)
    })
  }

  for (const version of outdatedDumps) {
    await t.test(`a role that cannot upgrade a queue from release ${version} is told what to do`, async (t) => {
      const { schema, folder } = await restoreDump(t, server, version)
      const { url } = asRole(schema, 'plain')
      const dump = async (): Promise<string> => {
        const file = join(folder, 'again.sql')
        await runClient('pg_dump', [`--file=${file}`, schema.url])
        // These lines contain a random key.
        return (await readFile(file, 'utf8')).replaceAll(/^\\(un)?restrict .*/gm, '')
      }
      const before = await dump()
      await t.rejects(telepathineWork.openQueue(url), {
        code: 'ERR_QUEUE',
        message:
          'PostgreSQL: the schema "telepathine" is outdated and cannot be upgraded (permission denied for schema ' +
          'telepathine): have its owner run the SQL that "telepathine sql telepathine" prints',
      })
      t.ok((await dump()) === before, 'the database is unchanged')

      const script = join(folder, 'upgrade.sql')
      await writeFile(script, (await runCommand(t, ['sql', 'telepathine'])).stdout)
      await runScript(script, asRole(schema, 'keeper'))
      await readEverything(t, folder, url)
    })
  }
})

t.test('the previous release runs the jobs in a file queue written by the current code', async (t) => {
  const folder = t.testdir()
  const writer = join(import.meta.dirname, '../../fixtures/queue-writer.ts')
  const sources = join(import.meta.dirname, '../../../lib')
  const child = spawn(process.execPath, [...loaderFlags, writer, sources, folder], {
    env: childEnv(),
    stdio: 'inherit',
  })
  await once(child, 'exit')
  const old = await importReleased<typeof telepathine>('index.js')
  const oldWork = await importReleased<typeof telepathineWork>('work/index.js')
  await finishJobs(t, folder, old, oldWork, 'used')
})

t.test('the previous release reads the files that the current code writes', async (t) => {
  const old = {
    ...(await importReleased<{ Snapshot: typeof Snapshot }>('host/snapshot.js')),
    ...(await importReleased<{ ManifestVerifier: typeof ManifestVerifier }>('apps/bundle/manifest.js')),
    ...(await importReleased<{ VersionStore: typeof VersionStore }>('apps/bundle/version-store.js')),
    ...(await importReleased<{ CommandStore: typeof CommandStore }>('apps/rollout/command-store.js')),
  }
  const folder = t.testdir()
  const memory = { incarnation: 1_800_000_000_000, peers: ['127.0.0.1:9000', '[::1]:9001'] }
  const snapshotOf = (Kind: typeof Snapshot): Snapshot =>
    new Kind(join(folder, 'snapshot.json'), new World().clock, () => memory, t.error)
  await snapshotOf(Snapshot).flush()
  t.strictSame(await snapshotOf(old.Snapshot).load(), memory)

  const keys = deployKeys()
  const store = new VersionStore(
    join(folder, 'apps'),
    new ManifestVerifier([keys.publicKey], 'telepathine'),
    () => false,
  )
  const { signed, archive } = await signedApp(t, { 'w.js': 'a worker' }, 'zoo', 1, keys.privateKey)
  const kept = store.verify(signed)
  await using receiver = await store.receive(kept.manifest)
  await receiver.write(archive)
  await receiver.finish()
  await store.save(kept)
  const oldVerifier = new old.ManifestVerifier([keys.publicKey], 'telepathine')
  const oldStore = new old.VersionStore(join(folder, 'apps'), oldVerifier, () => false)
  await oldStore.open()
  t.match(oldStore.all, [{ hash: kept.hash, manifest: kept.manifest }])
  t.equal(await readFile(join(await oldStore.ensureUnpacked(kept.manifest), 'w.js'), 'utf8'), 'a worker')

  const want = { run: true, order: '0'.repeat(16), at: 1, peers: 2, hash: kept.hash, version: 1 }
  const orders = new CommandStore(join(folder, 'orders.json'))
  await orders.load(1)
  t.ok(orders.setIfNewer('zoo/w', want))
  orders.markProven('zoo/w', want.order)
  await orders.close()
  const oldOrders = new old.CommandStore(join(folder, 'orders.json'))
  await oldOrders.load(1)
  t.strictSame([...oldOrders.all], [['zoo/w', { want, isProven: true, ran: [] }]])
})
