import { mkdir, mkdtemp, readFile, rm, writeFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import t, { type Test } from 'tap'
import { fileTimeoutMs } from '../../fixtures/limits.js'
import { Script, projectRoot } from '../../fixtures/script.js'

/** Creates a temporary directory with the given files, and removes it after the test. */
async function folder(t: Test, files: Readonly<Record<string, string>>): Promise<string> {
  const path = await mkdtemp(join(tmpdir(), 'telepathine-agent-'))
  t.teardown(() => rm(path, { recursive: true, force: true }))
  for (const [name, text] of Object.entries(files)) {
    await mkdir(dirname(join(path, name)), { recursive: true })
    await writeFile(join(path, name), text)
  }
  return path
}

interface Up {
  readonly name: string
  readonly services: readonly string[]
}

async function agent(t: Test, path: string, ...args: string[]): Promise<Script & { up: Up }> {
  const script = new Script(t, 'lib/cli/main.ts', ['agent', path, '--json', ...args])
  if (!(await script.prints((lines) => lines.length > 0))) t.fail(script.stderr)
  return Object.assign(script, { up: JSON.parse(script.lines[0] ?? '{}') as Up })
}

/** Runs the mapper shell with the given input lines, and waits for it to exit. */
async function shell(t: Test, seed: string, ...typed: string[]): Promise<Script> {
  const script = new Script(t, 'lib/cli/main.ts', ['mapper', '--seed', seed])
  script.child.stdin?.end(typed.map((line) => `${line}\n`).join(''))
  t.equal(await script.ended, 0)
  t.equal(script.stderr, '')
  return script
}

t.jobs = 2
t.setTimeout(fileTimeoutMs)

t.test('runs the original Nanite example with JavaScript actors and unmodified requests', async (t) => {
  // The equivalent of Ruby's `class Mock < Nanite::Actor … end` and `Nanite::Dispatcher.register(Mock.new)`.
  const path = await folder(t, {
    'actors/mock.js': `
class Mock extends Nanite.Actor {
  static expose = ['list']

  list(filter) {
    return [1, 2, 3]
  }
}

Nanite.Dispatcher.register(new Mock())
`,
    'actors/foo.js': `
export class Foo extends Nanite.Actor {
  static expose = ['bar']
  bar(payload) { return \`\${payload}, said \${payload}\` }
}
export class Whataver extends Nanite.Actor {
  static expose = ['hello']
  hello(n) { return n + 1 }
}
`,
    'init.js': 'Nanite.status_proc = () => 0.5\n',
  })
  const { up } = await agent(t, path)
  t.strictSame(up.services, ['/mock/list', '/foo/bar', '/whataver/hello'])
  const seed = await readFile(join(projectRoot, 'test/fixtures/seed/nanite.txt'), 'utf8')
  const { stdout } = await shell(t, up.name, ...seed.split('\n'))
  t.match(stdout, `{ '${up.name}': [ 1, 2, 3 ] }`)
  t.match(stdout, `{ '${up.name}': 'hi, said hi' }`)
  t.match(stdout, `{ '${up.name}': 43 }`)
})

t.test('the mapper shell evaluates JavaScript, lists agents, and survives a syntax error', async (t) => {
  const path = await folder(t, {
    'package.json': '{ "type": "module" }',
    'actors/rack_worker.js': `
export default class extends Nanite.Actor {
  static expose = ['call', 'steps']
  call(env) { return { status: 200, env } }
  *steps() { yield 1; yield Nanite.keyed('half', 0.5); return 'done' }
}
`,
    'actors/notes.txt': 'no script',
  })
  const { up } = await agent(t, path, '--tag', 'web', '--tag', 'fast', '--ping-time', '1', '--prefetch', '3')
  t.strictSame(up.services, ['/rack_worker/call', '/rack_worker/steps'])
  const { stdout } = await shell(
    t,
    up.name,
    '.agents',
    `Nanite.request('/rack_worker/call', { path: '/' }, { tags: ['web'] }, (res, job) => p(res, job.missing))`,
    `Nanite.request('/rack_worker/steps', '', { intermediate_handler: (key, agent, state) => p([key, state]) }, p)`,
    'this is ( no sense ]',
    'Nanite.agents().map(({ tags }) => tags)',
  )
  t.match(stdout, new RegExp(`^${up.name} .* /rack_worker/call /rack_worker/steps  \\[web fast\\]$`, 'm'))
  t.match(stdout, `{ '${up.name}': { status: 200, env: { path: '/' } } }\n[]`)
  t.match(stdout, `[ 'half', 0.5 ]`)
  t.match(stdout, `{ '${up.name}': 'done' }`)
  t.match(stdout, 'SyntaxError')
  t.match(stdout, `[ [ 'web', 'fast' ] ]`)
})

t.test('the agent and mapper commands exit despite an active timer, with code 1 if a push was lost', async (t) => {
  const path = await folder(t, {
    'actors/slow.js': `
      setInterval(() => {}, 1000)
      export class Slow extends Nanite.Actor {
        static expose = ['first', 'hang']
        first() {}
        hang() { console.log('began'); return new Promise(() => {}) }
      }`,
  })
  const script = await agent(t, path)
  const { up } = script
  await shell(
    t,
    up.name,
    'setInterval(() => {}, 1000)',
    `Nanite.request('/slow/first', () => Nanite.push('/slow/hang'))`,
  )
  t.ok(await script.prints((lines) => lines.includes('began')), 'the push of a callback arrives')
  const unserved = new Script(t, 'lib/cli/main.ts', ['mapper', '--seed', up.name])
  unserved.child.stdin?.end(`Nanite.push('/nobody/knows')\n`)
  t.match([await unserved.ended, unserved.stdout, unserved.stderr], [1, /^false$/m, /no agent serves \/nobody\/knows/])
  script.child.kill('SIGTERM')
  script.child.kill('SIGINT')
  t.match([await script.ended, script.stderr], [1, /lost pushes: 1/])
})

t.test('an agent joins through a seed, and finishes its running requests on SIGTERM', async (t) => {
  const files = {
    'actors/slow.js': `
exports.Slow = class Slow extends Nanite.Actor {
  static expose = ['run', 'others']
  async *run() {
    yield 'begun'
    await new Promise((resolve) => setTimeout(resolve, 1_000))
    return 'done'
  }
  others() { return new Promise((resolve) => Nanite.request('/slow/run', '', 'all', resolve)) }
}
`,
  }
  const first = await agent(t, await folder(t, files))
  const second = await agent(t, await folder(t, files), '--seed', first.up.name)
  const mapper = new Script(t, 'lib/cli/main.ts', ['mapper', '--seed', first.up.name])
  mapper.child.stdin?.write(`Nanite.agents().length\n`)
  t.ok(await mapper.prints((lines) => lines.includes('2')), mapper.stdout)
  const how = `{ target: '${second.up.name}', intermediate_handler: (state, job) => p(state) }`
  mapper.child.stdin?.write(`Nanite.request('/slow/run', '', ${how}, (res) => p(res))\n`)
  t.ok(await mapper.prints((lines) => lines.includes(`'begun'`)), mapper.stdout)
  second.child.kill('SIGTERM')
  t.ok(await mapper.prints((lines) => lines.includes(`{ '${second.up.name}': 'done' }`)), mapper.stdout)
  t.equal(await second.ended, 0)
  mapper.child.stdin?.end(`Nanite.request('/slow/others', '', (res) => p(res))\n`)
  t.equal(await mapper.ended, 0)
  t.match(mapper.stdout, `{ '${first.up.name}': { '${first.up.name}': 'done' } }`)
})

t.test('the agent and mapper commands report a startup error in one line', async (t) => {
  const empty = await folder(t, { 'actors/none.js': 'export const a = 1\n' })
  await Promise.all(
    (
      [
        [['agent', '/no/such/folder'], 1, /no such file or directory/],
        [['agent', empty], 1, /has no actors/],
        [['agent'], 2, /missing required argument/],
        [['agent', empty, '--port', 'x'], 2, /--port/],
        [['mapper', '--seed', 'nonsense'], 1, /nonsense/],
        [['mapper', 'more'], 2, /too many arguments/],
      ] as const
    ).map(async ([args, code, what]) => {
      const script = new Script(t, 'lib/cli/main.ts', args)
      t.equal(await script.ended, code, args.join(' '))
      t.match(script.stderr, /^telepathine: [^\n]+\n$/)
      t.match(script.stderr, what)
      t.equal(script.stdout, '')
    }),
  )
})
