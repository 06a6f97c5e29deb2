import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { served } from '../../http/fixtures/ask.js'
import { queued } from '../../http/fixtures/queued.js'
import { telepathine } from '../fixtures/run.js'
import { type HTTPOptions, TelepathineError } from '../../../lib/index.js'
import { Dispatcher, openQueue } from '../../../lib/work/index.js'
import { until } from '../../fixtures/until.js'

t.jobs = 2
t.setTimeout(fileTimeoutMs)

const token = 'long-secret'

/** Starts a peer with a queue. The returned `run` function runs the `queue` command against it. */
async function asked(t: Test, http: HTTPOptions = {}) {
  const { peer, work } = await queued(t, { http: { token, ...http } })
  const run = (...args: string[]) => telepathine(t, ['queue', peer.name, ...args], { TELEPATHINE_TOKEN: token })
  return { peer, work, run }
}

t.test('prints a table of job counts, or JSON with --json', async (t) => {
  const { peer, work, run } = await asked(t, { private: false })
  await work.enqueue('invoice', 1)
  await work.enqueue('invoice', 2, { delay: 3_600_000 })
  await work.enqueue('mail/send', 3)
  const [table, json, open] = await Promise.all([run(), run('--json'), telepathine(t, ['queue', peer.name])])
  const ageless = (text: string): string => text.replaceAll(/\d+[sm] +/g, '0s      ')
  t.strictSame(
    { ...table, stdout: ageless(table.stdout) },
    {
      code: 0,
      stdout: [
        'JOB        WAITING  DELAYED  RUNNING  DEAD  OLDEST  WORKERS',
        'invoice    1        1        0        0     0s      none',
        'mail/send  1        0        0        0     0s      none',
        '',
      ].join('\n'),
      stderr: '',
    },
  )
  t.strictSame(JSON.parse(json.stdout), await work.queues())
  t.equal(ageless(open.stdout), ageless(table.stdout), 'with private: false, statistics require no token')
})

t.test('lists, retries and discards dead letters, given the access token', async (t) => {
  const { peer, work, run } = await asked(t)
  let isWell = false
  work.serve(
    'a/b',
    (input: string) => {
      if (!isWell) throw new RangeError(`${input} is\u001b[31m ill`)
      return { well: input }
    },
    { durable: true },
  )
  const [one, two] = await Promise.all(['one', 'two'].map((input) => work.enqueue('a/b', input, { attempts: 1 })))
  if (one === undefined || two === undefined) throw new Error('not stored')
  await Promise.all([one, two].map((each) => t.rejects(work.outcome(each))))
  const waits = await work.enqueue('nobody', 1)

  const [table, json, failed, none, wrong, locked] = await Promise.all([
    run('a/b'),
    run('a/b', '--json'),
    run('--outcome', one),
    run('--outcome', waits),
    run('--retry', 'A'.repeat(24)),
    telepathine(t, ['queue', peer.name, 'a/b']),
  ])
  t.equal(table.code, 0)
  t.match(table.stdout, /^TOKEN +AGE +ATTEMPTS +INPUT +ERROR\n/)
  t.match(table.stdout, new RegExp(`^${one} +\\d+s +1 +"one" +ERR_HANDLER: one is ill$`, 'm'))
  t.match(table.stdout, new RegExp(`^${two} +\\d+s +1 +"two" +ERR_HANDLER: two is ill$`, 'm'))
  const letters = JSON.parse(json.stdout) as { token: string; input: string; from: string }[]
  t.strictSame(
    new Map(letters.map(({ token, input, from }) => [token, `${input} ${from}`])),
    new Map([
      [one, `one ${peer.name}`],
      [two, `two ${peer.name}`],
    ]),
  )
  t.match(failed, { code: 1, stdout: '', stderr: /^telepathine: [^\n]*ill\n$/ })
  t.strictSame(none, { code: 1, stdout: '', stderr: `telepathine: ${waits} has no outcome yet\n` })
  t.strictSame(wrong, { code: 1, stdout: '', stderr: 'telepathine: no dead letter has this token\n' })
  t.match(locked, { code: 1, stdout: '', stderr: /^telepathine: [^\n]*TELEPATHINE_TOKEN\n$/ })

  isWell = true
  const [retried, dropped] = await Promise.all([run('--retry', one), run('--discard', two)])
  for (const done of [retried, dropped]) t.strictSame(done, { code: 0, stdout: '', stderr: '' })
  t.strictSame(await work.outcome(one), { well: 'one' })
  const [outcome, gone, left] = await Promise.all([run('--outcome', one), run('--outcome', two), run('a/b', '--json')])
  t.strictSame(outcome, { code: 0, stdout: '{"well":"one"}\n', stderr: '' })
  t.match(gone, { code: 1, stderr: /discarded/ })
  t.equal(left.stdout, '[]\n')
})

t.test('--state lists the jobs in a given state, and --discard cancels a running job', async (t) => {
  const { peer, work, run } = await asked(t)
  work.serve(
    'a/b',
    async (_, call) => {
      await call.emit({ percent: 40 })
      await new Promise((resolve) => call.signal.addEventListener('abort', resolve))
    },
    { durable: true, concurrency: 1 },
  )
  const token = await work.enqueue('a/b', 1, { key: 'k' })
  await until(async () => (await work.progress(token)) !== undefined)
  await Promise.all(Array.from({ length: 101 }, () => work.enqueue('later', 1, { delay: 3_600_000 })))
  const [running, first, json, nameless, stateless] = await Promise.all([
    run('a/b', '--state', 'running'),
    run('later', '--state', 'delayed'),
    run('later', '--state', 'delayed', '--json'),
    run('--state', 'running'),
    run('later', '--from', '1-2'),
  ])
  t.match(running.stdout, /^TOKEN +AGE +FROM +KEY +PROGRESS\n/)
  t.match(running.stdout, new RegExp(`^${token} +\\d+s +${peer.name} +k +{"percent":40}$`, 'm'))
  t.match(first.stdout, /^[\w-]{24} +\d+s +\S+ +- +due in 59m$/m)
  const { next } = JSON.parse(json.stdout) as { next: string }
  t.equal(first.stdout.split('\n').at(-2), `more: --from ${next}`)
  t.equal((await run('later', '--state', 'delayed', '--from', next)).stdout.split('\n').length, 3, 'the last job')
  t.strictSame(nameless, { code: 2, stdout: '', stderr: 'telepathine: missing job name; add it after <host:port>\n' })
  t.match(stateless, { code: 2, stderr: '--from has no effect without --state' })
  t.match(await run('later', '--discard', 'token'), { code: 2, stderr: 'the job name has no effect with a token' })
  t.match(await run('--discard', token), { code: 0 })
  await t.rejects(work.outcome(token), { code: 'ERR_ABORTED' })
})

t.test('--pause, --resume and --per-second pause, resume and rate-limit the jobs with a given name', async (t) => {
  const { work, run } = await asked(t)
  await work.enqueue('a/b')
  t.strictSame(await run('a/b', '--per-second', '0.5'), { code: 0, stdout: '', stderr: '' })
  t.match((await run()).stdout, /^JOB .* LIMIT\na\/b .* 0\.5\/s\n$/)
  t.match(await run('a/b', '--pause'), { code: 0 })
  t.match((await run()).stdout, /^a\/b .* paused, 0\.5\/s$/m)
  t.match(await run('a/b', '--per-second', 'Infinity'), { code: 0 })
  t.match((await run()).stdout, /^a\/b .* paused$/m)
  t.match(await work.queues(), [{ isPaused: true, perSecond: undefined }])
  t.match(await run('a/b', '--resume'), { code: 0 })
  t.notMatch((await run()).stdout, /LIMIT/)
  t.match(await run('a/b', '--per-second', 'x'), { code: 2, stderr: /number greater than 0/ })
})

t.test('--concurrency and --group-concurrency set limits, which apply to the jobs from send --group', async (t) => {
  const { peer, work, run } = await asked(t)
  t.strictSame(await run('hook', '--concurrency', '9', '--group-concurrency', '1'), { code: 0, stdout: '', stderr: '' })
  t.match((await run()).stdout, /^hook .* 9 at a time, 1 per group$/m)
  t.match(await run('hook', '--concurrency', 'Infinity'), { code: 0 })
  for (const text of ['0', '1.5', '1e999'])
    t.match(await run('hook', '--group-concurrency', text), { code: 2, stderr: /integer from 1 to 1000000/ })
  await work.enqueue('hook', 1, { group: '東京' })
  for (const input of ['1', `"${'x'.repeat(100_000)}"`]) {
    const send = ['send', peer.name, 'hook', input, '--job', '--group', '東京']
    t.match(await telepathine(t, send, { TELEPATHINE_TOKEN: token }), { code: 0 })
  }
  await new Promise((started) => work.serve('hook', () => new Promise(() => started(0)), { durable: true }))
  t.match(await work.queues(), [{ waiting: 2, running: 1, concurrency: undefined, groupConcurrency: 1 }])
})

t.test('prints empty tables for a peer without a queue', async (t) => {
  const { name } = await served(t)
  const [all, dead] = await Promise.all([telepathine(t, ['queue', name]), telepathine(t, ['queue', name, 'x'])])
  t.match(all, { code: 0, stdout: /^JOB.*\n$/ })
  t.match(dead, { code: 0, stdout: /^TOKEN.*\n$/ })
})

t.test('lists dead letters newest first with an escaped stack trace, and --discard-all removes them', async (t) => {
  const peer = await served(t)
  const work = new Dispatcher(peer, { queue: await openQueue('memory:'), stacks: true })
  t.teardown(() => work.stop())
  const run = (...args: string[]) => telepathine(t, ['queue', peer.name, ...args])
  work.serve(
    'mail',
    function sendMail() {
      throw new Error('no\u001b[2J\nstate     done')
    },
    { durable: true },
  )
  const tokens = await Promise.all(Array.from({ length: 101 }, (_, n) => work.enqueue('mail', n, { attempts: 1 })))
  await Promise.allSettled(tokens.map((token) => work.outcome(token)))
  const [table, json, job, counted, ...refused] = await Promise.all([
    run('mail'),
    run('mail', '--json'),
    run('--job', tokens[7]!),
    run('mail', '--discard-all', '--dry-run', '--before', '2200-01-01'),
    run('mail', '--discard-all', '--before', ''),
    run('--discard', tokens[0]!, '--dry-run'),
  ])
  const tokensIn = (text: string) =>
    text
      .trim()
      .split('\n')
      .slice(1)
      .map((line) => line.slice(0, 24))
  const rest = await run('mail', .../more: (.*)/.exec(table.stderr)![1]!.split(' '))
  t.strictSame([...tokensIn(table.stdout), ...tokensIn(rest.stdout)], tokens.toReversed())
  t.match([JSON.parse(json.stdout), json.stderr], [[{ input: 0 }], /may be more/])
  t.match(job.stdout, /^state +dead\nattempts +1 of 1\n[^]*^input +7$/m)
  for (const text of [table.stderr, job.stdout]) t.match(text, /no\\u001b\[2J\n {2}state +done\n +at sendMail/)
  t.equal(counted.stdout, 'would discard 101\n')
  t.match(refused, [
    { code: 1, stderr: /before must be a time/ },
    { code: 2, stderr: /without --discard-all/ },
  ])
  t.equal((await run('mail', '--discard-all')).stdout, 'discarded 101\n')
})

t.test('prints the inner errors of an AggregateError that has no message', async (t) => {
  const lines: string[] = []
  const { peer, work } = await queued(t, { logger: { warn: (line: string) => void lines.push(line), info() {} } })
  work.serve('mail', () => Promise.reject(new AggregateError([new Error('v4'), new Error('v6')])), { durable: true })
  const job = await work.enqueue('mail', 1, { attempts: 1 })
  t.equal(await work.outcome(job).catch((error: Error) => error.message), '')
  for (const args of [['mail'], ['--job', job]])
    t.match((await telepathine(t, ['queue', peer.name, ...args])).stdout, 'ERR_HANDLER: v4; v6')
  for (const text of ['AggregateError: v4; v6', 'dead letter: v4; v6']) t.match(lines.join(), text)
})

t.test("the dead letter list and --job show an error's causes, but --outcome shows only its message", async (t) => {
  const { peer, work } = await queued(t, { logger: { warn() {}, info() {} } })
  const refused = new AggregateError([new Error('v4', { cause: 'firewall' }), new Error('v6')], 'all failed')
  const failed = new Error('no mail: fetch failed', { cause: new Error('fetch failed', { cause: refused }) })
  const denied = new TelepathineError('ERR_DENIED', 'bad card', { cause: new Error('expired') })
  for (const [name, thrown, message, causes] of [
    ['mail', failed, 'no mail: fetch failed', 'all failed: v4: firewall; v6'],
    ['pay', denied, 'pay denied the job: bad card', 'expired'],
  ] as const) {
    work.serve(name, () => Promise.reject(thrown), { durable: true })
    const job = await work.enqueue(name, 1, { attempts: 1 })
    await t.rejects(work.outcome(job), { message })
    const run = (...args: string[]) => telepathine(t, ['queue', peer.name, ...args])
    const [list, one, outcome] = await Promise.all([run(name), run('--job', job), run('--outcome', job)])
    for (const { stdout } of [list, one]) t.match(stdout, `: ${message}: ${causes}\n`)
    t.match(outcome.stderr, message)
    t.notMatch(outcome.stderr, causes)
  }
})
