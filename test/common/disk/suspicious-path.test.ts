import { resolve } from 'node:path'
import t from 'tap'
import { getPathWarning } from '../../../lib/common/disk/suspicious-path.js'
import { formatReport } from '../../../lib/common/warnings.js'

function warningFor(path: string): string | undefined {
  const mistake = getPathWarning('option data', path)
  return mistake && formatReport(mistake)
}

t.test('the warning names the setting, the directory in use and the fix', async (t) => {
  const cases = {
    'the quotes': ['"/data"', "'/data'", '"/data', '"/data"/shared', "'/data'/shared", '/app/"/data"', '"C:\\data"'],
    'the surrounding whitespace': [' /data', '/data ', '/data\r', '/data\n', '\t/data', '\uFEFF/data', ' '],
    'the line break': ['/data\r/shared'],
    'the file: prefix': ['file:/data', 'file:///data', 'file:data', 'FILE:./data'],
    'the quotes and the surrounding whitespace and the file: prefix': ['"file:/data"\r'],
  }
  for (const [what, paths] of Object.entries(cases)) {
    for (const path of paths) {
      t.equal(
        warningFor(path),
        `option data treats ${what} as part of the path: the directory in use is ${JSON.stringify(resolve(path))}; ` +
          `stop the process, move any existing data from there to the intended directory, and remove ${what}`,
      )
    }
  }
})

t.test('ordinary paths cause no warning', async (t) => {
  const names = ['', '.', './data', '/my data/a b', "/home/o'brien", "/home/james'", "'90s", "'90s/kid's", '/a/the "b"']
  const prefixes = ['file', 'file/x', 'files:x', 'profile:x', '/srv/file:x']
  const windows = ['C:\\Program Files\\data', 'C:/data', 'F:data', '\\\\server\\share', '\\\\?\\C:\\data']
  const intentional = ['./file:x/', './"x"/', './ x /']
  for (const path of [...names, ...prefixes, ...windows, ...intentional]) t.equal(warningFor(path), undefined, path)
})

t.test('a warning contains no control characters', async (t) => {
  t.match(warningFor('"/a\nforged\r\u001b[2J\u009b\u2028\u202e"'), /^[ -~]+$/)
})

t.test('the warning redacts a secret that was passed as a path', async (t) => {
  const secrets = [
    'postgres://me:pass SECRET@host/db',
    'nats://SECRET@host',
    'https://host/?sig=SECRET',
    'token=SECRET',
  ]
  for (const secret of secrets) {
    for (const path of [`"${secret}"`, `${secret}\r`]) t.match(warningFor(path), /^(?!.*SECRET).*…/)
  }
  t.notMatch(warningFor(`"${'0123456789abcdef'.repeat(2)}"`), 'abcdef')
})

t.test('a path warning does not reveal the path to other peers', async (t) => {
  t.notMatch(JSON.stringify({ ...getPathWarning('option data', '"/private"'), detail: '' }), 'private')
})
