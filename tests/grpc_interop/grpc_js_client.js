// Calls a server with grpc-js as a test tells it: a command a line on stdin, a response a line on stdout. test_clients.py
// describes the commands.
const grpc = require('@grpc/grpc-js');

const same = (data) => data;
const connect = (options) => new grpc.Client(process.argv[2], grpc.credentials.createInsecure(), options);
const client = connect({});

function call(method, size, { seconds = 20, header = '', by = client } = {}) {
  const metadata = new grpc.Metadata();
  if (header) metadata.set('x-large', header);
  const data = Buffer.alloc(size, 'x');
  const options = { deadline: Date.now() + seconds * 1000 };
  return new Promise((resolve) => {
    by.makeUnaryRequest(`/Test/${method}`, same, same, data, metadata, options, (error, response) => {
      if (error) resolve(grpc.status[error.code].replaceAll('_', ''));
      else resolve(data.equals(response) ? 'OK' : 'WRONG');
    });
  });
}

function stream(count) {
  return new Promise((resolve) => {
    const echo = client.makeBidiStreamRequest('/Test/Echo', same, same);
    let received = 0;
    echo.on('data', (data) => {
      if (String(data) !== String(received)) resolve('WRONG');
      received += 1;
      if (received < count) echo.write(Buffer.from(String(received)));
      else echo.end();
    });
    echo.on('error', (error) => resolve(error.message));
    echo.on('end', () => resolve(received === count ? 'OK' : 'WRONG'));
    echo.write(Buffer.from('0'));
  });
}

async function many(count) {
  const responses = await Promise.all(Array.from({ length: count }, (_, i) => call('Single', i % 50, { seconds: 60 })));
  return responses.find((response) => response !== 'OK') ?? 'OK';
}

const commands = {
  call: (number) => call('Single', number),
  many,
  header: (number) => call('Single', 1, { header: 'y'.repeat(number) }),
  compressed: (number) => call('Single', number, { by: connect({ 'grpc.default_compression_algorithm': 2 }) }),
  stream,
  deadline: (number) => call('Noted', 1, { seconds: number / 1000 }),
};

require('readline')
  .createInterface({ input: process.stdin })
  .on('line', async (line) => {
    const [command, number] = line.split(' ');
    console.log(await commands[command](Number(number)));
  })
  .on('close', () => process.exit());
