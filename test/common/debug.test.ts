import { createRequire } from 'node:module'
import t from 'tap'
import { createDebug } from '../../lib/common/debug.js'

/** What the log of `telepathine:peer` writes under these environment variables. */
function written(env: NodeJS.ProcessEnv, isTTY = false): string {
  let text = ''
  const output = { isTTY, write: (more: string) => (text += more) }
  createDebug('telepathine:peer', env, output)('%s has %d: %O', 'a', 2, { b: [{ c: { d: 1 } }] })
  return text
}

t.test('DEBUG selects logs by name', async (t) => {
  const line = /^\d{4}-\S+Z telepathine:peer a has 2: \{ b: \[ \{ c: \[Object\] \} \] \}\n$/
  for (const DEBUG of ['*', 'telepathine:*', 'express, telepathine:peer', 'a telepathine:p*r', '*,-*:host']) {
    t.match(written({ DEBUG }), line, DEBUG)
  }
  const others = ['', 'telepathine', 'telepathine:peers', 'express:*', 'telepathine:*,-telepathine:p*', '.*']
  t.equal(written({}), '')
  for (const DEBUG of others) {
    t.equal(written({ DEBUG }), '', DEBUG)
  }
})

t.test('further variables and the terminal decide about the form', async (t) => {
  const DEBUG = '*'
  const deep = /^telepathine:peer a has 2: [^O]* d: 1 [^O]*\n$/
  t.match(written({ DEBUG, DEBUG_HIDE_DATE: 'yes', DEBUG_DEPTH: '9' }), deep)
  const colored = /^ {2}\u001B\[3\d;1mtelepathine:peer \u001B\[0ma has .*\u001B\[3\dm\+\d+ms\u001B\[0m\n$/
  t.match(written({ DEBUG }, true), colored)
  t.match(written({ DEBUG, DEBUG_COLORS: 'no' }, true), /^\d{4}-/)
})

t.test('enable() and disable() of the package debug switch a log that exists', async (t) => {
  const { enable, disable } = createRequire(import.meta.url)('debug') as { enable(to: string): void; disable(): string }
  const lines: string[] = []
  const log = createDebug('sample:log', process.env, { write: (line) => lines.push(line) })
  const before = disable()
  log('early')
  enable('sample:*')
  log('on')
  disable()
  log('late')
  enable(before)
  t.strictSame(
    lines.map((line) => line.trim().split(' ').at(-1)),
    ['on'],
  )
})
