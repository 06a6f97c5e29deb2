import { join, resolve } from 'node:path'
import t from 'tap'
import { checkPath, toLiteralPath } from '../../../lib/common/disk/paths.js'

const mistakes = {
  'surrounding quotes': ['"/data"', "'/data'", '"/data', '"/data"/', "'/data'/shared", '/app/"/data"', '"C:\\data"'],
  'leading or trailing whitespace': [' /data', '/data ', '/data /shared', '\uFEFF/data', '/data\u00A0', ' '],
  'control characters': ['/data\r', '/data\n', '\t/data', '/data\r/shared', 'data\r/', 'D:\temp'],
  '~': ['~', '~/', '~/data', '~me/data', '~\\data', '/app/~/data'],
  'a file: prefix': ['file:/data', 'file:///data/', 'file:data', 'FILE:./data', '/app/file:/data'],
  'an unexpanded placeholder': ['${DATA}', '$HOME/data', '/data/${pod}', 'data-$USER', '%APPDATA%\\d', '/{{ .dir }}/d'],
  'the text of a Boolean or an unset variable': ['false', 'undefined/data'],
  'a URL scheme': ['postgres://host/db'],
  'invalid UTF-8': ['donn\uFFFDes'],
}

t.test('a mistaken path is rejected with its cause, and accepted in literal form', async (t) => {
  for (const [cause, paths] of Object.entries(mistakes)) {
    for (const path of paths) {
      const message = new RegExp(`^option data must be a path without ${cause}.*, got ".*write it as \\./name/`)
      t.throws(() => checkPath('option data', path), { code: 'ERR_OPTION', message }, JSON.stringify(path))
      for (const literal of [`./${path}/`, `../${path}/`, `/${path}/`, toLiteralPath(path)]) {
        t.equal(checkPath('option data', literal), literal)
      }
    }
  }
})

t.test('ordinary paths are accepted', async (t) => {
  const names = ['.', './data', 'My Documents', "O'Brien", "/home/james'", "'90s", "'90s/kid's", '/a/the "b"']
  const lookalikes = ['~$report.docx', 'a~b', 'data~', 'file', 'file/x', 'files:x', 'profile:x', '/srv/file:x']
  const windows = ['C:\\Program Files\\data', 'C:\\PROGRA~1', 'F:data', '\\\\server\\share', '\\\\?\\C:\\data']
  for (const path of [...names, ...lookalikes, ...windows]) t.equal(checkPath('option data', path), path)
})

t.test("the working directory's own name is never a mistake", async (t) => {
  const before = process.cwd()
  process.chdir(join(t.testdir({ 'My project ': {} }), 'My project '))
  try {
    t.doesNotThrow(() => checkPath('option data', resolve('data')))
    t.throws(() => checkPath('option data', resolve('"/data"')), { code: 'ERR_OPTION' })
  } finally {
    process.chdir(before)
  }
})

t.test('a value that is not a path is rejected', async (t) => {
  for (const path of ['', true, 7, ['a'], './a\0/', 'a'.repeat(5_000)]) {
    t.throws(() => checkPath('option data', path), { code: 'ERR_OPTION', message: /must be a path, such as/ })
  }
})

t.test('the error redacts a secret that was passed as a path', async (t) => {
  for (const secret of [
    'postgres://me:SECRET@host/db',
    'nats://SECRET@host',
    'https://a/?sig=SECRET',
    'token=SECRET',
  ]) {
    for (const path of [`"${secret}"`, `${secret}\r`]) {
      t.throws(() => checkPath('option data', path), { message: /^(?!.*SECRET).*…/ }, path)
    }
  }
})
