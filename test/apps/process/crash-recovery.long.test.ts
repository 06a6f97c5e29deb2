import { existsSync } from 'node:fs'
import { readdir, readFile, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { AppHost } from '../../../lib/apps/index.js'
import { getPeerPort } from '../../../lib/peer/port.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'
import { served } from '../../http/fixtures/ask.js'
import { tempFolder } from '../fixtures/archive.js'
import { writeFiles } from '../fixtures/hosts.js'

const jobs = 'apps/zoo/job'

/**
 * App source that defines `begin(n)`, which records each run of a job in a file named after the job and the run number.
 */
const head = `
const { existsSync, writeFileSync } = require('node:fs')
const begin = (n) => {
  for (let time = 1; ; time++) {
    if (existsSync(\`begun/\${n}-\${time}\`)) continue
    writeFileSync(\`begun/\${n}-\${time}\`, String(process.pid))
    return time
  }
}
const when = (test, act) => test() ? act() : setTimeout(when, 5, test, act)
`

/**
 * Creates a peer with a job queue, and an `AppHost` that runs `program` to process the jobs. `beginnings(n)` counts how
 * many times job `n` was started.
 */
async function atWork(t: Test, program: string) {
  const folder = await tempFolder(t)
  await writeFiles(folder, { 'apps/zoo/job.js': head + program, 'apps/zoo/begun/.keep': '' })
  const queue = await openQueue(`file:${join(folder, 'queue')}`)
  const peer = await served(t)
  const work = new Dispatcher(peer, { queue })
  const newHost = (): AppHost => new AppHost(peer, { apps: join(folder, 'apps'), data: join(folder, 'data') })
  const host = newHost()
  t.teardown(async () => {
    await host.stop({ grace: 0 })
    await work.stop({ grace: 0 })
    await queue.close()
  })
  const begun = join(folder, 'apps/zoo/begun')
  const beginnings = async (n: number | string): Promise<number> =>
    (await readdir(begun)).filter((name) => name.startsWith(`${n}-`)).length
  const processOf = (n: number | string, time: number): Promise<string> => readFile(join(begun, `${n}-${time}`), 'utf8')
  return { peer, work, host, newHost, folder: join(folder, 'apps/zoo'), beginnings, processOf }
}

const good = [1, 2, 3, 4, 5, 6, 7, 8, 9, 10]

t.test('when a job crashes the app, only that job fails, and the others retry without using an attempt', async (t) => {
  const { work, host, folder, beginnings } = await atWork(
    t,
    `
    process.on('message', async (n) => {
      const reply = process.send.forTask()
      begin(n)
      if (n !== 'bad') return when(() => existsSync('finish'), () => reply(n))
      // all are at work by then
      await new Promise((done) => when(() => existsSync('begun/10-1'), done))
      throw new Error('bad row')
    })`,
  )
  const tokens = await Promise.all(good.map((n) => work.enqueue(jobs, n, { attempts: 1 })))
  const bad = await work.enqueue(jobs, 'bad', { attempts: 4, backoff: 1 })
  await host.start()
  host.run('zoo/job')
  await t.rejects(work.outcome(bad), { code: 'ERR_HANDLER', cause: { message: 'bad row' } })
  await writeFile(join(folder, 'finish'), '')
  t.strictSame(await Promise.all(tokens.map((token) => work.outcome(token))), good)
  t.equal(await beginnings('bad'), 4)
  for (const n of good) t.equal(await beginnings(n), 2, String(n))
})

t.test("if a crash can't be traced to a job, the interrupted jobs run in isolation until one crashes", async (t) => {
  const { work, host, beginnings, processOf } = await atWork(
    t,
    `
    process.on('message', (n) => {
      const reply = process.send.forTask()
      const time = begin(n)
      if (n === 'bad') when(() => existsSync('begun/10-1'), () => process.kill(process.pid, 'SIGKILL'))
      else if (time > 1) reply(n)
    })`,
  )
  const tokens = await Promise.all(good.slice(0, 5).map((n) => work.enqueue(jobs, n, { attempts: 1 })))
  const bad = await work.enqueue(jobs, 'bad', { attempts: 2, backoff: 1 })
  tokens.push(...(await Promise.all(good.slice(5).map((n) => work.enqueue(jobs, n, { attempts: 1 })))))
  await host.start()
  host.run('zoo/job')
  t.strictSame(await Promise.all(tokens.map((token) => work.outcome(token))), good)
  await t.rejects(work.outcome(bad), { code: 'ERR_HANDLER', cause: { message: /SIGKILL/ } })
  t.equal(await beginnings('bad'), 3, 'the first time it was one of many, and lost no attempt')
  for (const n of good) t.equal(await beginnings(n), 2, String(n))
  t.not(await processOf(1, 2), await processOf(2, 2), 'suspects do not share a process')
  t.equal(await processOf(9, 2), await processOf(10, 2), 'those that are cleared do')
})

t.test('requeues a job without using an attempt when its host stops', async (t) => {
  const { work, host, newHost, folder } = await atWork(
    t,
    `
    process.on('message', (n) => {
      const reply = process.send.forTask()
      begin(n)
      when(() => existsSync('finish'), () => reply(n))
    })`,
  )
  const token = await work.enqueue(jobs, 'long', { attempts: 1 })
  await host.start()
  host.run('zoo/job')
  await until(() => existsSync(join(folder, 'begun/long-1')))
  await host.stop({ grace: 0 })
  const next = newHost()
  t.teardown(() => next.stop({ grace: 0 }))
  await next.start()
  await until(() => existsSync(join(folder, 'begun/long-2')))
  await writeFile(join(folder, 'finish'), '')
  t.equal(await work.outcome(token), 'long')
})

t.test("after a crash, retries jobs in the app's main process if the app can't run a second process", async (t) => {
  const { work, host, beginnings } = await atWork(
    t,
    `
    require('node:net').createServer().listen('only-one', () => process.on('message', (n) => {
      const reply = process.send.forTask()
      const time = begin(n)
      if (time > 1) reply(n)
      else when(() => existsSync('begun/a-1') && existsSync('begun/b-1'), () => process.exit(3))
    }))
    process.on('exit', () => require('node:fs').rmSync('only-one', { force: true }))`,
  )
  const tokens = await Promise.all(['a', 'b'].map((n) => work.enqueue(jobs, n, { attempts: 1 })))
  await host.start()
  host.run('zoo/job')
  t.strictSame(await Promise.all(tokens.map((token) => work.outcome(token))), ['a', 'b'])
  t.strictSame(await Promise.all(['a', 'b'].map(beginnings)), [2, 2])
})

t.test("a job is retried without using an attempt if another task makes the app's process hang", async (t) => {
  const { peer, work, host, folder, beginnings } = await atWork(
    t,
    `
    process.on('message', (n) => {
      const reply = process.send.forTask()
      if (begin(n) > 1) return reply(n)
      if (n === 'bad') Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0)
    })`,
  )
  const token = await work.enqueue(jobs, 'good', { attempts: 1 })
  await host.start()
  host.run('zoo/job')
  await until(() => existsSync(join(folder, 'begun/good-1')))
  const gone = new AbortController()
  const bad = work.request(jobs, 'bad', { signal: gone.signal })
  await until(() => existsSync(join(folder, 'begun/bad-1')))
  // Shortens the 30-second timeout for a stuck process to 15 checks of 1 ms each.
  const { clock } = getPeerPort(peer)
  const { after } = clock
  t.teardown(() => void Object.assign(clock, { after }))
  const hasty: typeof after = (ms, run) => after.call(clock, ms === 2_000 ? 1 : ms, run)
  Object.assign(clock, { after: hasty })
  gone.abort()
  await t.rejects(bad, { code: 'ERR_ABORTED' })
  t.equal(await work.outcome(token), 'good')
  t.equal(await beginnings('good'), 2)
})
