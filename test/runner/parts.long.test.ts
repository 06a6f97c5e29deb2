/**
 * Runs the `.ci` scripts in a small repository. The CI jobs, which the scripts call parts, are stubs that only report
 * that they ran.
 */
import { execFileSync, spawnSync } from 'node:child_process'
import { cpSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import t, { type Test } from 'tap'
import { isAlive } from '../cli/fixtures/demo.js'
import { emptyFolder } from '../files/fixtures/disk.js'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { projectRoot } from '../fixtures/script.js'
import { until } from '../fixtures/until.js'

t.setTimeout(fileTimeoutMs)

const script = `set -euo pipefail
source .ci/steps.sh
source .ci/parts.sh
check() {
  echo "ran $part"
  [ "$part" != search-a ] || eval "$FAULT" || return
  echo '2 passed, 0 failed, 0 skipped'
}
for each in cost search-a search-b; do part "$each" 'a part' step check check; done
run_parts "$@"`
const all = ['cost', 'search-a', 'search-b']

async function repository(t: Test) {
  const cwd = await emptyFolder(t)
  for (const path of ['.ci', '.gitignore', 'package.json', 'test/runner']) {
    cpSync(join(projectRoot, path), join(cwd, path), { recursive: true })
  }
  symlinkSync(join(projectRoot, 'node_modules'), join(cwd, 'node_modules'))
  const env = { PATH: process.env['PATH'], HOME: cwd }
  const git = (...args: string[]) =>
    execFileSync('git', ['-c', 'user.name=test', '-c', 'user.email=test@localhost', ...args], { cwd, env })
  const commit = () => (git('add', '.'), git('commit', '--allow-empty', '-m', 'Change'))
  git('init', '--initial-branch=main')
  commit()
  const deep = (args: string[] = [], FAULT = '') => {
    const result = spawnSync('bash', ['-c', script, 'deep', ...args], { cwd, env: { ...env, FAULT }, encoding: 'utf8' })
    return { ...result, ran: [...new Set(result.stdout.match(/(?<=^ran ).*/gm))] }
  }
  return { cwd, commit, deep }
}

t.test('an interrupted CI run kills its processes, and the next run resumes with the earlier results', async (t) => {
  const { cwd, deep } = await repository(t)
  t.equal(deep([], 'sleep 999 & echo $! > pid.log; kill -INT $$; wait').status, 130)
  await until(() => !isAlive(Number(readFileSync(join(cwd, 'pid.log'), 'utf8'))))
  const { ran, stdout, status } = deep()
  t.strictSame([ran, status], [['search-a', 'search-b'], 0])
  t.match(stdout, /\n6 passed, 0 failed\n$/)
  t.strictSame(deep().ran, [])
  t.strictSame(deep(['--again', 'search']).ran, ['search-a', 'search-b'])
})

t.test('a CI job runs again if it failed or could not run its checks', async (t) => {
  const { deep } = await repository(t)
  deep()
  t.match(deep(['--again'], 'false'), { status: 1, stdout: /\n4 passed, 1 failed\n$/ })
  t.strictSame(deep([], 'not_checked NOT').ran, ['search-a'])
  t.strictSame(deep().ran, ['search-a'])
})

t.test('a commit, an edit or a new file invalidates the cached CI results', async (t) => {
  const { cwd, commit, deep } = await repository(t)
  const write = (text: string) => () => writeFileSync(join(cwd, 'new file'), text)
  deep(['cost'])
  for (const change of [commit, write('a'), write('b'), commit, write('c')]) {
    change()
    t.strictSame(deep(['cost']).ran, ['cost'])
  }
})

t.test('--changed selects CI jobs based on committed and untracked files', async (t) => {
  const { cwd, commit, deep } = await repository(t)
  const since = (name: string): unknown => JSON.parse(deep(['--changed', name, '--json']).stdout)
  mkdirSync(join(cwd, 'bench'))
  writeFileSync(join(cwd, 'bench/größe 1.ts'), '')
  commit()
  t.strictSame([since('HEAD'), since('HEAD~')], [[], ['cost']])
  writeFileSync(join(cwd, 'unknown'), '')
  t.strictSame(since('HEAD'), all)
})

t.test('an invalid argument is rejected before any CI job runs', async (t) => {
  const { deep } = await repository(t)
  for (const args of [['--changed'], ['--changed', 'nothing'], ['nothing']]) {
    t.match(deep(['cost', ...args]), { status: 2, stderr: /must .*, got nothing\n$/, stdout: /^$/ })
  }
})
