import { text } from 'node:stream/consumers'
import t from 'tap'
import { spawnShell } from '../fixtures/shell.js'

// Shell startup files must not print anything, because the docs tests assume that a command has started as soon as
// there is any output.
t.test('a spawned shell prints no output from .bashrc or .zshrc', { skip: process.platform === 'win32' }, async (t) => {
  const home = t.testdir({ '.bashrc': 'echo settings', '.zshrc': 'echo settings' })
  for (const hasInput of [true, false]) {
    const { stdout, stderr } = spawnShell('echo one', hasInput, { env: { PATH: process.env['PATH'], HOME: home } })
    t.strictSame(await Promise.all([text(stdout!), text(stderr!)]), ['one\n', ''])
  }
})
