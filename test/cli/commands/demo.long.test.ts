import t from 'tap'
import { Script } from '../../fixtures/script.js'
import { isAlive, pidsOf } from '../fixtures/demo.js'

/** Parses the demo's output into the durations of each step, in milliseconds, by step title. */
function stepsOf(lines: readonly string[]): Map<string, number[]> {
  const steps = new Map<string, number[]>()
  for (const line of lines) {
    const [, ms, title] = /^ *([\d.,]+) ms {2}(\S+(?: \S+)*?) {2}/.exec(line) ?? []
    if (ms && title) steps.set(title, [...(steps.get(title) ?? []), Number(ms.replaceAll(',', ''))])
  }
  return steps
}

t.test('the demo shows every step and leaves no process behind', async (t) => {
  const script = new Script(t, 'lib/cli/main.ts', ['demo'])
  t.equal(await script.ended, 0, script.stdout + script.stderr)
  t.equal(script.stderr, '')
  t.notMatch(script.stdout, /\u001b/, 'no colours in a log')
  const steps = stepsOf(script.lines)
  t.strictSame(
    [...steps.keys()],
    ['start', 'meet', 'set', 'say', 'expire', 'delete', 'call', 'kill', 'carry on', 'return', 'catch up'],
  )
  t.match(script.stdout, 'the primes below 1,000,000: 78,498\n')
  t.match(script.stdout, /, [1-9]\d* retried on another peer; again 78,498 primes\n/)
  const answers = [...script.stdout.matchAll(/peer \d ■* (\d+) completed/g)].map(([, calls]) => Number(calls))
  t.ok(
    answers.slice(0, 4).every((calls) => calls > 0),
    'each worker responds to calls',
  )
  t.equal(
    answers.reduce((sum, calls) => sum + calls),
    200,
    'every call in both counts gets one response',
  )
  t.match(script.stdout, /peer 5 ■* \d+ completed, then killed\n/)
  t.ok((steps.get('expire')?.[0] ?? 0) >= 700, 'a key lives as long as it was given')
  const pids = pidsOf(script.stdout)
  t.equal(pids.length, 6, 'five, and one that came back')
  t.strictSame(pids.filter(isAlive), [])
})

t.test('if a demo step times out, the command prints a one-line error and exits with code 1', async (t) => {
  const script = new Script(t, 'lib/cli/main.ts', ['demo'])
  // If peer 3 dies before the others have met it, they are the ones that time out.
  t.ok(await script.prints((lines) => stepsOf(lines).has('meet')), script.stdout + script.stderr)
  const pids = pidsOf(script.stdout)
  process.kill(pids[2] as number, 'SIGKILL')
  t.equal(await script.ended, 1)
  t.match(script.stderr, /^telepathine: did not happen within \d+ ms: "[^\n]+" by peers? [\d ]*\b3\b[\d ]*\n$/)
  t.strictSame(pids.filter(isAlive), [])
})
