import t from 'tap'
import { Report } from './report.js'

/** Parses TAP output as if one line arrived per millisecond. */
function reportOf(output: string, exit: number | string): Report {
  const report = new Report('test/folder', 0)
  const lines = output.trim().split('\n')
  for (const [at, line] of lines.entries()) report.read(line, at)
  report.end(exit, lines.length)
  return report
}

const namesOf = ({ failures }: Report): string[] => failures.map(({ name }) => name)

const output = `
TAP version 14
# file: test/a.test.ts
# Subtest: outer
    # Subtest: inner
        ok 1 - fine
        not ok 2 - should be equal
          ---
          diff: |
            not ok 7 - quoted
          ...
        1..2
    not ok 1 - inner # time=1ms
      ---
      at: here
      ...
    1..1
not ok 1 - outer # time=2ms
# file: test/b.test.ts
ok 2 - on Windows # SKIP
ok 3 - on NATS # SKIP LEFT OUT: there is no server
# Subtest: sound
    ok 1 - fine
    1..1
ok 4 - sound # time=1ms
1..4
`

t.test('reports a failure once, with its file, enclosing tests and diagnostics', async (t) => {
  t.strictSame(reportOf(output, 1).failures, [
    { name: 'test/a.test.ts > outer > inner > should be equal', details: ['diff: |', '  not ok 7 - quoted'] },
  ])
})

t.test('counts passed assertions and skips, and times each file', async (t) => {
  const { passed, skipped, leftOut, times } = reportOf(output, 1)
  t.strictSame([passed, skipped], [2, 2])
  t.strictSame(leftOut, ['test/b.test.ts > on NATS # SKIP LEFT OUT: there is no server'])
  t.strictSame(
    [...times],
    [
      ['test/a.test.ts', 16],
      ['test/b.test.ts', 8],
    ],
  )
})

t.test('a test that fails without a failed assertion is reported', async (t) => {
  t.strictSame(namesOf(reportOf('# Subtest: short\n    1..2\n    ok 1\nnot ok 1 - short\n1..1', 1)), [
    'test/folder > short',
  ])
})

t.test('reports an early or abnormal process exit even if no assertion failed', async (t) => {
  t.strictSame(namesOf(reportOf('ok 1\n1..1', 0)), [])
  t.strictSame(namesOf(reportOf('ok 1\n1..1', 1)), ['test/folder > the process exited with 1 after its tests'])
  t.match(namesOf(reportOf('1..0 # no tests found', 0)), [/exited with 0 before/])
  t.strictSame(namesOf(reportOf('# Subtest: a\n    ok 1', 'SIGSEGV')), [
    'test/folder > a > the process exited with SIGSEGV before its tests finished',
  ])
})

t.test('reports a failure if a test is defined after tap has ended', async (t) => {
  const error = 'Error: cannot create subtest after parent test ends'
  t.strictSame(namesOf(reportOf(`ok 1\n1..1\n# file: test/b.test.ts\n${error}`, 0)), [`test/b.test.ts > ${error}`])
})
