import { spawnSync } from 'node:child_process'
import { join } from 'node:path'
import t from 'tap'
import { loaderFlags } from '../fixtures/script.js'
import { selectTests } from './selection.js'
import { isLong, quickFiles, listSourceFiles, projectRoot } from './suites.js'

const quickTestsIn = (dir: string): string[] => quickFiles().filter((file) => file.startsWith(`${dir}/`))

t.test('a test file that is named explicitly runs in its own process, however its path is written', async (t) => {
  const file = 'test/gossip/membership/ring.test.ts'
  const expected = { separate: [file], shared: [], omitted: [] }
  for (const path of [file, `./${file}`, `${file}:12:3`, join(projectRoot, file), file.replaceAll('/', '\\')]) {
    t.strictSame(selectTests(path), expected, path)
  }
  t.strictSame(
    selectTests('membership/ring.test.ts', join(projectRoot, 'test/gossip')),
    expected,
    'relative to the caller',
  )
})

t.test("a test or source directory selects the matching directory's quick tests", async (t) => {
  const expected = quickTestsIn('test/gossip/bulk')
  t.ok(expected.length > 1)
  for (const path of ['test/gossip/bulk', 'test/gossip/bulk/', 'lib/gossip/bulk', 'gossip/bulk']) {
    t.strictSame(selectTests(path)?.shared, expected, path)
  }
  t.strictSame(selectTests('simulation/checks')?.shared, quickTestsIn('test/simulation/checks'))
  t.strictSame(selectTests('test')?.shared, quickFiles())
})

t.test('a partial name selects the tests whose path contains it', async (t) => {
  for (const part of [
    'gap-detector',
    'Gap-Detector',
    'gap-detector.ts',
    'gap-detector.test.ts',
    'gap-detector.test.js',
  ]) {
    t.match(selectTests(part), { shared: { length: 1, 0: /\/gap-detector\.test\.ts$/ } }, part)
  }
})

t.test('a long test file only runs if the argument names that file alone', async (t) => {
  const both = selectTests('test/peer')!
  t.ok(both.omitted.length > 0 && both.omitted.every(isLong))
  t.strictSame([...both.separate, ...both.shared.filter(isLong)], [])
  t.match(selectTests('upgrade.'), {
    separate: { length: 0 },
    shared: { length: 0 },
    omitted: [/upgrade\./, /upgrade\./],
  })
  t.strictSame(selectTests('cluster/hostile.long'), {
    separate: ['test/cluster/hostile.long.test.ts'],
    shared: [],
    omitted: [],
  })
})

t.test('a source file selects its own test and the tests that import it', async (t) => {
  const files = selectTests('lib/gossip/membership/ring.ts')!.shared
  t.ok(files.includes('test/gossip/membership/ring.test.ts'))
  t.notOk(files.includes('test/gossip/membership/phi.test.ts'), 'but not its neighbors')
  t.strictSame(selectTests('lib/gossip/membership/ring.js')?.shared, files, 'also as an import specifier')
  t.ok(selectTests('test/runner/report.ts')!.shared.includes('test/runner/progress.test.ts'))
})

t.test('a source file without a test of its own selects the tests of its directory', async (t) => {
  const files = selectTests('lib/net/tcp/connection-pool.ts')!.shared
  t.strictSame(
    quickTestsIn('test/net/tcp').filter((file) => !files.includes(file)),
    [],
  )
})

t.test('every source file of the library selects a test', async (t) => {
  t.strictSame(
    listSourceFiles('lib').filter((file) => selectTests(file) === undefined),
    [],
  )
})

t.test('an argument that matches no test selects nothing', async (t) => {
  for (const argument of [
    'no-such-test',
    'lib/no-such-file.ts',
    'README.md',
    'package.json/x',
    '..',
    '.ts',
    '',
    ' ',
    '(*',
  ]) {
    t.equal(selectTests(argument), undefined, JSON.stringify(argument))
  }
})

t.test('the runner explains a bad argument without a stack trace, and runs nothing', async (t) => {
  for (const [args, message] of [
    [['gap-detector', 'no-such-test'], /^No test matches "no-such-test"\. Pass a test file, a directory, /],
    [['constructor'], /^No test matches "constructor"/],
    [['--jobs', '0'], /^--jobs must be a positive integer, got 0\n$/],
    [['--nope'], /^Unknown option '--nope'\nUsage: /],
  ] as const) {
    const result = spawnSync(process.execPath, [...loaderFlags, 'test/runner/run.ts', ...args], {
      cwd: projectRoot,
      encoding: 'utf8',
    })
    t.match(result, { status: 2, stdout: /^$/, stderr: message })
    t.notMatch(result.stderr, /^ +at /m)
  }
})
