/**
 * Type tests that `npm run types` can't cover by compiling the `types` directory, such as the text of compiler errors.
 */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import t from 'tap'
import ts from 'typescript'
import { fileTimeoutMs } from '../fixtures/limits.js'
import { readPage } from '../fixtures/markdown.js'
import { projectRoot } from '../fixtures/script.js'

t.setTimeout(fileTimeoutMs)

const folder = join(import.meta.dirname, 'types')

/**
 * Compiles files in the `types` directory, and returns the errors for each. If `files` provides a file's content, that
 * file exists only in memory.
 */
function messages(files: ReadonlyMap<string, string | undefined>): Map<string, string[]> {
  const { config } = ts.readConfigFile(join(folder, 'tsconfig.json'), ts.sys.readFile) as { config: object }
  const { options } = ts.parseJsonConfigFileContent(config, ts.sys, folder)
  const texts = new Map([...files].map(([name, text]) => [join(folder, name), text]))
  const host = ts.createCompilerHost(options)
  host.readFile = (path) => texts.get(path) ?? ts.sys.readFile(path)
  const program = ts.createProgram([...texts.keys()], options, host)
  return new Map(
    [...files.keys()].map((name) => {
      const file = program.getSourceFile(join(folder, name))
      const found = [...program.getSyntacticDiagnostics(file), ...program.getSemanticDiagnostics(file)]
      return [name, found.map(({ messageText }) => ts.flattenDiagnosticMessageText(messageText, '\n'))]
    }),
  )
}

const head = `import { Telepathine } from 'telepathine'
import { Dispatcher } from 'telepathine/work'
import type { Shop } from './shop.js'
const peer = new Telepathine<Shop>(0)
const work = new Dispatcher(peer)
`

/** Typical mistakes, each with a pattern that its error message must match. */
const mistakes: readonly (readonly [code: string, named: RegExp])[] = [
  [`peer.set('laod', 1)`, /"laod".*"load"/],
  [`peer.set('load', 'high')`, /'string'.*'number'/],
  [`peer.know('usr:*', () => 0)`, /"usr:\*".*`user:/],
  [`peer.say('order', 'tea')`, /'string'.*'Order'/],
  [`peer.say('odrer', { id: 1 })`, /"odrer".*"order"/],
  [`peer.hear('order', (order: string) => order)`, /'Order'.*'string'/],
  [`peer.map('session')`, /"session".*"sessions"/],
  [`peer.on('peer:strat', () => 0)`, /"peer:strat".*TelepathineEvents/],
  [`peer.on('peer:stop', (name: number) => name)`, /'string'.*'number'/],
  [`work.request('pirce', 'tea')`, /"pirce".*"price"/],
  [`work.request('price', 7)`, /'number'.*'string'/],
  [`work.request('price')`, /Expected 2-3 arguments/],
  [`work.serve('pirce', () => 1)`, /"pirce".*(DeclaredName<Shop>|"price")/],
  [`work.serve('price', (item) => item)`, /'string'.*'number/],
  [`work.serve('sweep', () => {}, { concurrency: 1 })`, /'durable' is missing/],
  [`work.enqueue('invoice', { custmer: 7 })`, /'custmer'.*'customer'/],
]

const examples = ['README.md', ...readdirSync(join(projectRoot, 'docs')).map((file) => `docs/${file}`)]
  .filter((path) => path.endsWith('.md'))
  .flatMap((path) => readPage(path).blocks.map((block) => ({ ...block, path })))
  .filter(({ language, info }) => language === 'ts' && !info.startsWith('not run'))

const found = messages(
  new Map([
    ...mistakes.map(([code], i) => [`mistake-${i}.ts`, head + code] as const),
    ...examples.map(({ code }, i) => [`example-${i}.ts`, code] as const),
  ]),
)

t.test('each typical API mistake causes one short compiler error that names the problem', async (t) => {
  for (const [i, [code, named]] of mistakes.entries()) {
    const [message = '', ...others] = found.get(`mistake-${i}.ts`) ?? []
    t.match(message, named, code)
    t.ok(message.length <= 300 && others.length === 0, `${code}: ${[message, ...others].join('\n')}`)
  }
})

t.test('the TypeScript examples in the guides compile', async (t) => {
  t.ok(examples.length >= 2)
  for (const [i, { path, line }] of examples.entries())
    t.strictSame(found.get(`example-${i}.ts`), [], `${path}:${line}`)
})
