import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import {
  cpuHeavyFiles,
  deepSuites,
  getSuiteFiles,
  getTopLevelDir,
  groupByProcess,
  hasLongCases,
  quickFiles,
  suiteOf,
  testEnv,
  testFiles,
  projectRoot,
} from './suites.js'

const read = (path: string): string => readFileSync(join(projectRoot, path), 'utf8')
const captures = (text: string, pattern: RegExp): string[] => Array.from(text.matchAll(pattern), ([, x = '']) => x)

const onLinux = { skip: process.platform !== 'linux' }

t.test('each test file is in exactly one suite that .ci/run or .ci/deep runs', async (t) => {
  t.match(read('.ci/run'), /^step .* 'npm install && npm test'$/m)
  t.match(read('.ci/run'), /^step .* tests_on 24 gate web$/m)
  const inDeep = [/^part (\S+) .*['"] suite\b/gm, /&& suites (\S+)$/gm].flatMap((form) =>
    captures(read('.ci/deep'), form),
  )
  t.strictSame(['quick', 'gate', ...inDeep].flatMap(getSuiteFiles).sort(), testFiles())
  t.ok(inDeep.includes('cases'))
})

t.test('a new long test runs in .ci/deep by default, rather than in .ci/run', async (t) => {
  t.equal(suiteOf('test/new/thing.long.test.ts'), 'long-others')
  t.equal(suiteOf('test/peer/serving/thing.deep.test.ts'), 'long-others')
})

t.test('each directory in lib has quick tests', async (t) => {
  const tested = new Set(
    quickFiles()
      .filter((file) => /^ *t\.test\(/m.test(read(file)))
      .map(getTopLevelDir),
  )
  t.strictSame(
    readdirSync(join(projectRoot, 'lib')).filter((name) => !name.includes('.') && !tested.has(name)),
    [],
  )
})

t.test('each directory of quick tests runs in exactly one process', async (t) => {
  const folders = groupByProcess(quickFiles()).flatMap(([, folders]) => folders)
  t.strictSame(folders.sort(), [...new Set(quickFiles().map(getTopLevelDir))].sort())
})

t.test('the runner recognizes every quick test file that also contains long test cases', async (t) => {
  t.strictSame(
    quickFiles().filter(hasLongCases),
    quickFiles().filter((file) => /^ *(long|seeded)\(|, long\]/m.test(read(file))),
  )
})

t.test('each path prefix that assigns tests to a .ci/deep suite matches at least one file', async (t) => {
  for (const [suite, starts] of Object.entries(deepSuites)) {
    t.strictSame(
      starts.filter((start) => !getSuiteFiles(suite).some((file) => file.startsWith(start))),
      [],
      suite,
    )
  }
})

t.test('each file that is listed as CPU-heavy exists', async (t) => {
  t.strictSame(
    cpuHeavyFiles.filter((file) => !testFiles().includes(file)),
    [],
  )
})

t.test('the nightly workflow runs every CI job in .ci/deep', onLinux, async (t) => {
  const json = execFileSync('bash', [join(projectRoot, '.ci/deep'), '--json'], { encoding: 'utf8' })
  t.strictSame(JSON.parse(json), captures(read('.ci/deep'), /^part (\S+) /gm))
  t.match(read('.github/workflows/deep.yml'), 'names=$(.ci/deep --json)')
})

t.test('.taprc sets the same environment variables as the runner', async (t) => {
  const settings = Object.entries(testEnv).map(([name, value]) => `${name}=${value}`)
  t.match(read('.taprc'), `test-env: [${settings.join(', ')}]`)
})
