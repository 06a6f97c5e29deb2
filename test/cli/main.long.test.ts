import { cpSync, mkdirSync, readdirSync, readFileSync, statSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import t, { type Test } from 'tap'
import { Telepathine } from '../../lib/index.js'
import { Dispatcher } from '../../lib/work/index.js'
import { Script, projectRoot } from '../fixtures/script.js'

async function telepathine(t: Test, ...args: string[]) {
  const script = new Script(t, 'lib/cli/main.ts', args)
  return { code: await script.ended, stdout: script.stdout, stderr: script.stderr }
}

t.test('prints usage with the list of commands if no command is given', async (t) => {
  const { code, stdout, stderr } = await telepathine(t)
  t.match(stdout, /Usage: telepathine/)
  t.match(stdout, /^ {2}demo /m)
  t.equal(stderr, '')
  t.equal(code, 0)
})

t.test('--help and --version exit with code 0', async (t) => {
  for (const args of [['--help'], ['demo', '--help']]) {
    const { code, stdout } = await telepathine(t, ...args)
    t.match(stdout, /Usage: telepathine/)
    t.equal(code, 0)
  }
  const manifest = JSON.parse(readFileSync(join(projectRoot, 'package.json'), 'utf8')) as { version: string }
  t.match(await telepathine(t, '--version'), { code: 0, stdout: `${manifest.version}\n` })
})

const inArguments = [
  ['send', ':1', 'resize'],
  ['stop', ':1', 'apps\\x\\y'],
  ['start', ':1', 'apps/my app/run'],
]

for (const args of [['dmeo'], ['demo', '--stya'], ['demo', 'more'], ['--nonsense'], [''], ...inArguments]) {
  t.test(`invalid arguments print one line on stderr and exit with code 2: ${JSON.stringify(args)}`, async (t) => {
    const { code, stdout, stderr } = await telepathine(t, ...args)
    t.equal(stdout, '')
    t.match(stderr, /^telepathine: [^\n]+\n$/)
    t.equal(code, 2)
  })
}

t.test('errors redact the password of a URL that was passed in the wrong position', async (t) => {
  const url = `postgres://me:secret@127.0.0.1:1/${'d'.repeat(100)}`
  for (const [shown, ...args] of [
    ['postgres://…', 'sql', url],
    ['postgres://…', 'backup', url, 'copy'],
    ["unknown option '--queue=…'", 'sql', `--queue=${url}`],
  ]) {
    const { stderr } = await telepathine(t, ...args)
    t.match(stderr, shown)
    t.notMatch(stderr, 'secret')
  }
})

t.test('in the built package, commands that start no peer load only the CLI and Commander', async (t) => {
  const dir = t.testdir()
  for (const name of ['build', 'lib', 'simulation', 'package.json', 'tsconfig.json'])
    cpSync(join(projectRoot, name), join(dir, name), { recursive: true })
  symlinkSync(join(projectRoot, 'node_modules'), join(dir, 'node_modules'), 'junction')
  mkdirSync(join(dir, 'dist/dashboard'), { recursive: true })
  const build = new Script(t, join(dir, 'build/bundle.ts'))
  t.equal(await build.ended, 0, build.stderr)

  const peer = await new Telepathine(0, [], { http: true }).start().joined()
  t.teardown(() => peer.stop())
  peer.set('mode', 'day')
  new Dispatcher(peer).serve('echo', (input) => input)
  for (const [output, ...args] of [
    [/^\d+\.\d+/, '--version'],
    [/^Usage: /, '--help'],
    [/^day\n$/, 'get', peer.name, 'mode'],
    [/^hello\n$/, 'send', peer.name, 'echo', 'hello', '--job'],
  ] as const) {
    // A coverage report lists every script that was loaded, whether by `import` or by `require`.
    const reports = join(dir, 'coverage', args[0])
    const script = new Script(t, join(dir, 'dist/lib/cli/main.js'), args, { NODE_V8_COVERAGE: reports }, [], [])
    t.equal(await script.ended, 0, script.stderr)
    t.match(script.stdout, output)
    const urls = readdirSync(reports)
      .flatMap(
        (name) => (JSON.parse(readFileSync(join(reports, name), 'utf8')) as { result: { url: string }[] }).result,
      )
      .map(({ url }) => url)
      .filter((url) => url.startsWith('file:'))
    const packages = urls.flatMap((url) => /.*\/node_modules\/([^/]+)/.exec(url)?.[1] ?? [])
    t.strictSame([...new Set(packages)], ['commander'])
    const own = urls.filter((url) => url.includes('/dist/lib/'))
    const bytes = own.reduce((sum, url) => sum + statSync(fileURLToPath(url)).size, 0)
    t.ok(bytes > 0 && bytes < 200_000, `${args[0]} loads ${bytes} bytes: ${own.join(', ')}`)
  }
})
