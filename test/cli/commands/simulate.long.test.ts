import { join } from 'node:path'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script, loaderFlags } from '../../fixtures/script.js'

async function simulate(t: Test, ...args: string[]) {
  const script = new Script(t, 'lib/cli/main.ts', ['simulate', ...args])
  return { code: await script.ended, stdout: script.stdout, stderr: script.stderr }
}

t.jobs = 2
t.setTimeout(fileTimeoutMs)

t.test('runs the requested scenario and prints one JSON object', async (t) => {
  const { code, stdout } = await simulate(t, 'chaos', '--peers', '3', '--seed', '9', '--steps', '20', '--json')
  t.equal(code, 0)
  t.equal(stdout.trimEnd().split('\n').length, 1)
  t.match(JSON.parse(stdout), { scenario: 'chaos', peers: 3, seed: 9, steps: 20, violations: [] })
})

t.test('if a run does not converge, the command prints how to reproduce it and exits with code 1', async (t) => {
  const args = ['converge', '--peers', '3', '--loss', '1', '--latency', '60000,60000', '--updates', '1']
  const { code, stdout, stderr } = await simulate(t, ...args)
  t.equal(code, 1)
  t.match(stdout, /^converged +no$/m)
  t.match(stderr, 'converge --seed 1 --peers 3 --loss 1 --latency 60000,60000 --updates 1')
})

t.test('without a terminal, --watch prints the animation as plain text, followed by the usual report', async (t) => {
  const args = ['converge', '--peers', '5', '--updates', '3']
  const [plain, watched] = [await simulate(t, ...args), await simulate(t, ...args, '--watch')]
  const timeless = (text: string): string => text.replace(/^real time .*\n/m, '')
  t.equal(watched.code, 0)
  t.match(watched.stdout, /^ How a value spreads[^]* > All have it/)
  t.notMatch(watched.stdout, '\u001b')
  t.ok(timeless(watched.stdout).endsWith(`\n${timeless(plain.stdout)}`))
})

t.test('lists the scenarios if none is given', async (t) => {
  const { code, stdout } = await simulate(t)
  t.equal(code, 0)
  for (const name of [
    'converge',
    'idle',
    'crash',
    'join',
    'churn',
    'partition',
    'overload',
    'gray',
    'chaos',
    'signed',
  ]) {
    t.match(stdout, new RegExp(`^ {2}${name} `, 'm'))
  }
})

for (const [args, said] of [
  [['nothing'], 'nothing'],
  [['idle', '--peers', 'many'], 'many'],
  [['idle', '--latency', '3,1'], 'a minimum and a maximum'],
  [['idle', '--updates', '3'], `idle has no option '--updates'`],
  [['idle', '--watch'], `idle has no option '--watch'; it applies to converge, crash, join, partition`],
  [['gray', '--watch'], `gray has no option '--watch'`],
  [['--watch'], '--watch needs a scenario: converge, crash, join, partition'],
  [['converge', '--watch', '--json'], 'cannot be combined'],
  [['idle', 'crash'], 'too many arguments'],
  [['chaos', '--beside', 'nowhere'], 'directory of a built package'],
] as const) {
  t.test(`reports invalid arguments in one line with exit code 2: ${args.join(' ')}`, async (t) => {
    const { code, stdout, stderr } = await simulate(t, ...args)
    t.equal(stdout, '')
    t.match(stderr, /^telepathine: [^\n]+\n$/)
    t.ok(stderr.includes(said), stderr)
    t.equal(code, 2)
  })
}

t.test('respawns itself with a larger heap only once, even if the heap limit stays too low', async (t) => {
  // The preload script makes a third process exit with code 3, so that a bug can't cause endless respawning.
  const preload = `require('node:v8').getHeapStatistics = () => ({ heap_size_limit: 1 })
    require('node:module').syncBuiltinESMExports()
    if (require('node:worker_threads').isMainThread && (process.env.CHAIN += '.').length > 2) process.exit(3)`
  const loader = ['--require', join(t.testdir({ 'small.cjs': preload }), 'small.cjs'), ...loaderFlags]
  const args = ['simulate', 'converge', '--peers', '3']
  t.equal(await new Script(t, 'lib/cli/main.ts', args, { CHAIN: '' }, [], loader).ended, 0)
})
