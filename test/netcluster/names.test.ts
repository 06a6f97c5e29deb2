import { tmpdir } from 'node:os'
import { join } from 'node:path'
import t from 'tap'
import { channelNameError, defaultSocketDir, isWellFormedString, socketPath } from '../../lib/netcluster/names.js'
import { isWindows } from '../fixtures/platform.js'

t.test("the default socket directory doesn't require privileges", { skip: isWindows }, async (t) => {
  const before = process.env['XDG_RUNTIME_DIR']
  t.teardown(() => {
    if (before === undefined) delete process.env['XDG_RUNTIME_DIR']
    else process.env['XDG_RUNTIME_DIR'] = before
  })
  process.env['XDG_RUNTIME_DIR'] = '/run/user/7'
  t.equal(defaultSocketDir(), '/run/user/7/netcluster')
  delete process.env['XDG_RUNTIME_DIR']
  t.equal(defaultSocketDir(), join(tmpdir(), `netcluster-${process.getuid?.()}`))
})

t.test('every channel name maps to a distinct socket path inside the directory', { skip: isWindows }, async (t) => {
  t.equal(socketPath('/d', 'A'), '/d/A.sock')
  const names = ['..', '.', '../x', 'a/b', 'a b', 'A%2FB', '\0', '*', '.hidden', 'ü', '%', '__proto__']
  const paths = names.map((name) => socketPath('/d', name))
  for (const path of paths) t.match(path, /^\/d\/[^./*\0][^/*\0 ]*\.sock$/)
  t.equal(new Set(paths).size, names.length, 'a path of its own for each')
})

t.test('rejects a path that is too long for a socket', { skip: isWindows }, async (t) => {
  const long = `/${'x'.repeat(100)}`
  t.throws(() => socketPath(long, 'A'), { code: 'ERR_OPTION', message: /at most 103 bytes; .* got 108/ })
})

t.test('channel names must have 1 to 64 characters', async (t) => {
  t.equal(channelNameError('x'.repeat(64)), undefined)
  for (const name of ['', 'x'.repeat(65), '\ud800', 7, undefined]) t.type(channelNameError(name), 'string')
  t.ok(isWellFormedString('ü😀'))
})
