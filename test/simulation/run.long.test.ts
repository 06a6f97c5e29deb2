import { mkdtemp, readFile, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { choices, heapBytes, run, type Request, type Settings } from '../../simulation/run.js'
import { defaultSettings } from './fixtures/settings.js'

interface Printed {
  readonly isWell: boolean
  readonly stdout: string
  readonly stderr: string
}

async function simulate(
  scenario: string,
  settings: Partial<Settings>,
  request: Partial<Request> = {},
): Promise<Printed> {
  const stdout: string[] = []
  const stderr: string[] = []
  const asked: Request = {
    scenario,
    settings: { ...defaultSettings, ...settings },
    count: 1,
    shrink: false,
    json: true,
    svg: undefined,
    command: 'simulate',
    ...request,
  }
  const isWell = await run(asked, { print: (line) => void stdout.push(line), log: (line) => void stderr.push(line) })
  return { isWell, stdout: stdout.join('\n'), stderr: stderr.join('\n') }
}

function result({ stdout }: Printed): Record<string, unknown> {
  return JSON.parse(stdout) as Record<string, unknown>
}

t.test('the converge scenario prints one JSON object, which is deterministic except for elapsed time', async (t) => {
  const settings = { peers: 30, loss: 0.01, times: 5, seed: 7 }
  const first = await simulate('converge', settings)
  t.ok(first.isWell)
  const { wallMs, ...rest } = result(first)
  const { wallMs: _, ...again } = result(await simulate('converge', settings))
  t.type(wallMs, 'number')
  t.strictSame(rest, again)
  t.match(rest, { scenario: 'converge', peers: 30, loss: 0.01, seed: 7, updates: 5, violations: [] })
  t.match(rest['trace'], /^[0-9a-f]{16}$/)
  for (const figure of ['p50Ms', 'p99Ms', 'maxMs', 'messagesPerPeerPerUpdate', 'bytesPerPeerPerSecond', 'virtualMs']) {
    t.ok(Number(rest[figure]) > 0, figure)
  }
  t.ok(Number(rest['p50Ms']) <= Number(rest['p99Ms']) && Number(rest['p99Ms']) <= Number(rest['maxMs']))
})

t.test('every scenario passes and reports its metrics', async (t) => {
  const runs: Readonly<Record<string, readonly [Partial<Settings>, readonly string[]]>> = {
    converge: [{ peers: 5, times: 2 }, ['p99Ms', 'maxMs']],
    idle: [{ peers: 10, seconds: 5 }, ['bytesPerPeerPerSecond', 'messagesPerPeerPerSecond']],
    crash: [{ peers: 10, times: 2 }, ['detectP50Ms', 'detectMaxMs', 'falseDeaths', 'peerHours']],
    join: [{ peers: 10, times: 2 }, ['knowsAllMaxMs', 'knownByAllMaxMs']],
    churn: [{ peers: 10, times: 20 }, ['convergedMs']],
    partition: [{ peers: 9, seconds: 10 }, ['splitMs', 'convergedMs']],
    overload: [
      { peers: 5, seconds: 2 },
      ['slowed', 'refused', 'staleP50Share', 'staleMaxShare', 'spreadFairness', 'movedPerNewByte'],
    ],
    gray: [{ peers: 3, seconds: 1 }, ['faultSeconds', 'convergedMs']],
    chaos: [{ peers: 4, steps: 50 }, ['convergedMs']],
    signed: [{ peers: 4, steps: 50 }, ['convergedMs']],
    maps: [{ peers: 4, steps: 50 }, ['convergedMs']],
    dispatch: [{ peers: 4, steps: 100 }, ['calls', 'begun', 'maxMs']],
  }
  t.strictSame(
    choices.map(({ name }) => name),
    Object.keys(runs),
  )
  for (const [scenario, [settings, figures]] of Object.entries(runs)) {
    const printed = await simulate(scenario, settings)
    t.ok(printed.isWell, printed.stderr)
    const found = result(printed)
    t.match(found, { scenario, violations: [], converged: true, peers: settings.peers })
    for (const figure of figures) t.type(found[figure], 'number', `${scenario} ${figure}`)
    const { stdout } = await simulate(scenario, settings, { json: false })
    t.notMatch(stdout, /[a-z][A-Z]|[{"]/, `${scenario} prints no keys`)
    t.match(stdout, /\n\n[A-Z].+\n100 % │.*█/, `${scenario} prints a chart with a title`)
  }
})

t.test('running several seeds prints one JSON object with a summary of each run', async (t) => {
  const printed = await simulate('chaos', { peers: 3, steps: 10, seed: 40 }, { count: 3 })
  const { wallMs, runs, ...rest } = result(printed)
  t.type(wallMs, 'number')
  t.match(rest, { scenario: 'chaos', seed: 40, count: 3, peers: 3, failed: [], converged: true, violations: [] })
  t.match(runs, [{ seed: 40, violations: 0 }, { seed: 41 }, { seed: 42, trace: /^[0-9a-f]{16}$/ }])
  const alone = result(await simulate('chaos', { peers: 3, steps: 10, seed: 41 }))
  t.equal((runs as { trace: string }[])[1]?.trace, alone['trace'])
})

t.test('text output has one line per seed', async (t) => {
  const { stdout } = await simulate('dispatch', { peers: 3, steps: 10 }, { count: 2, json: false })
  t.match(
    stdout,
    /^seed 1: peers 3, .*calls ending with \w+ \d+, .* ms, trace [0-9a-f]{16}\nseed 2: .*\n2 of 2 runs succeeded$/,
  )
})

t.test('the gray failure scenario prints its results as a table or as JSON, for one or several seeds', async (t) => {
  const settings = { peers: 2, seconds: 1 }
  const faults = [{ fault: 'deaf', droppedMs: null, keyed: { calls: 5 } }, { fault: 'mute' }]
  t.has(result(await simulate('gray', settings)), { faults })
  t.has(result(await simulate('gray', settings, { count: 2 })), { runs: [{ faults }, { faults }] })
  for (const count of [1, 2]) {
    const { stdout } = await simulate('gray', settings, { count, json: false })
    t.equal(stdout.match(/^fault +dropped .*\ndeaf +no /gm)?.length, count)
  }
})

t.test('prints metrics and a text chart, and writes an SVG chart on request', async (t) => {
  const folder = await mkdtemp(join(tmpdir(), 'simulate-'))
  t.teardown(() => rm(folder, { recursive: true }))
  const svg = join(folder, 'curve.svg')
  const { stdout } = await simulate('converge', { peers: 10, times: 3 }, { json: false, svg })
  t.match(stdout, /^99th percentile latency +[\d.]+ ms$/m)
  t.match(stdout, /^packet loss +1 %$/m)
  t.match(stdout, /^100 % │.*█\n/m)
  t.match(await readFile(svg, 'utf8'), /^<svg [^]*>simulate converge --seed 1 --peers 10 [^]*<polyline [^]*<\/svg>\n$/)
})

t.test('a failed run prints the command to reproduce it', async (t) => {
  // With a minute of latency and 100% packet loss, the peers never connect.
  const printed = await simulate('converge', { peers: 3, loss: 1, times: 1, latencyMs: [60_000, 60_000] })
  t.notOk(printed.isWell)
  t.equal(result(printed)['converged'], false)
  t.match(printed.stderr, 'failed: simulate converge --seed 1 --peers 3 --loss 1 --latency 60000,60000 --updates 1')
  await t.rejects(simulate('nothing', {}), { message: 'there is no scenario "nothing"' })
})

t.test('the heap estimate grows with the square of the number of peers', async (t) => {
  t.ok(heapBytes('converge', 1_000) < 1e9)
  t.ok(heapBytes('converge', 10_000) > 20e9)
})

t.test('the heap estimate for write-heavy scenarios with 1,000 peers exceeds 8 GiB', async (t) => {
  for (const scenario of ['join', 'churn', 'partition', 'overload'])
    t.ok(heapBytes(scenario, 1_000) > 2 ** 33, scenario)
})
