import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { long } from './fixtures/long.js'

const run = promisify(execFile)

/** A loader hook that prints the URL of each module that is loaded. */
const hook = `
  import { writeSync } from 'node:fs'
  export async function load(url, context, next) {
    writeSync(1, url + '\\n')
    return next(url, context)
  }
`
const register = `
  import { register } from 'node:module'
  register(${JSON.stringify(asURL(hook))})
`

/** Imports the library and runs `code` in a child process. Returns the packages that the process loaded. */
async function packagesOf(code = ''): Promise<string[]> {
  const index = new URL('../lib/index.ts', import.meta.url).href
  const program = `import { Telepathine } from ${JSON.stringify(index)}\n${code}`
  const flags = ['--import', 'tsx', '--import', asURL(register), '--input-type=module', '--eval', program]
  const { stdout } = await run(process.execPath, flags)
  if (!stdout.includes('lib/telepathine.ts')) throw new Error('the hook sees nothing')
  const names = Array.from(stdout.matchAll(/\/node_modules\/((?:@[^/]+\/)?[^/\n]+)\//g), ([, name]) => name ?? '')
  return [...new Set(names)].toSorted()
}

function asURL(module: string): string {
  return `data:text/javascript,${encodeURIComponent(module)}`
}

long('a peer loads only the packages that it uses', async (t) => {
  const always = ['@exodus/bytes', 'eventemitter2', 'ipaddr.js', 'msgpackr']
  t.strictSame(await packagesOf(), always)
  const start = (options: string): string => `await (await new Telepathine(0, [], ${options}).start().ready()).stop()`
  t.strictSame(await packagesOf(start('{}')), always)
  t.ok((await packagesOf(start('{ http: true }'))).includes('ws'), 'HTTP has WebSockets')
})
